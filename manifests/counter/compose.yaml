# A site with HTTPS whose data survives the loss of a machine. docs/tutorial.md runs it.
services:
  web:
    image: busybox
    entrypoint: httpd -f -p 8080 -h /www
    init: true
    restart: always
    configs:
      - {source: page, target: /www/cgi-bin/index.cgi, mode: 0555}
    volumes:
      - data:/data
    x-rkube:
      domains: ["${DOMAIN:?set it to the name of the site}"]
      port: 8080

configs:
  page:
    content: |
      #!/bin/sh
      touch /data/visits
      # `compose up` checks the site with OPTIONS.
      [ "$$REQUEST_METHOD" != GET ] || echo >>/data/visits
      printf 'Content-Type: text/plain\r\n\r\nHello, visitor %s\n' $$(wc -l </data/visits)

volumes:
  data:
    x-rkube: {class: standby, size: 100Mi}
