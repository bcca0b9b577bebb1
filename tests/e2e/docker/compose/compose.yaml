# A proxy, a replicated application, a migration and a database. Only the application is on both networks.
name: tiers

x-database-client: &database-client
  environment:
    PGHOST: orders_db
    PGUSER: orders
    PGDATABASE: postgres
  secrets: [password]

services:
  proxy:
    image: registry.rkube.local/web:1
    entrypoint: nc -ll -p 80 -e sh /etc/forward.sh
    init: true
    restart: always
    ports: ["8090:80"]
    configs:
      - { source: forward, target: /etc/forward.sh }
    networks: [front]
    depends_on:
      app_server: { condition: service_healthy }

  app_server:
    <<: *database-client
    build: app
    init: true
    restart: unless-stopped
    deploy: { replicas: 3 }
    networks:
      front: { aliases: [API.internal] }
      back:
    healthcheck:
      test: nc app_server 8080 -e true && test -s "$${PASSWORD_FILE}"
      interval: 1s
      start_period: 2m
    depends_on:
      migrate: { condition: service_completed_successfully }

  migrate:
    <<: *database-client
    build: migrate
    networks: [back]
    depends_on:
      orders_db: { condition: service_healthy }

  orders_db:
    build: ../../../../manifests/guestbook/db
    restart: always
    environment:
      PGUSER: orders
      PGPASSWORD: ${ORDERS_PASSWORD}
    networks: [back]

networks:
  front:
  back: { internal: true }

secrets:
  password: { environment: ORDERS_PASSWORD }

configs:
  forward:
    content: exec nc api.internal 8080
