# A web application and its database. Run `rkubectl compose up` in this directory.
x-credentials: &credentials
  PGUSER: guestbook
  PGPASSWORD: ${DB_PASSWORD:-example}

services:
  web:
    build: web
    init: true
    ports:
      - "8080:8080"
    environment:
      <<: *credentials
      PGHOST: db
    volumes:
      - ./public:/www/public:ro
    depends_on:
      db:
        condition: service_healthy

  # The database declares no port, and its health check is in its Dockerfile.
  db:
    build: db
    environment: *credentials
    volumes:
      - data:/data

volumes:
  data:
