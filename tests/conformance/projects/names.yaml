# Each client writes who answers to each name; "-" if it does not resolve.
x-server: &server
  image: synod-test:1
  init: true
  command: [sh, -c, "echo $$WHO > /tmp/index.html; exec httpd -f -p 80 -h /tmp"]
  healthcheck: {test: "wget -qO- 127.0.0.1", interval: 200ms, retries: 100}
x-client: &client
  image: synod-test:1
  depends_on:
    web: {condition: service_healthy}
    db: {condition: service_healthy}
  environment: {RES_OPTIONS: "timeout:1 attempts:1"}
  command:
    - sh
    - -c
    - |
      for name in web www site db sql pg; do echo $$name=$$(wget -qO- $$name || echo -); done > /out/part
      mv /out/part /out/found

services:
  web:
    <<: *server
    environment: {WHO: web}
    container_name: site
    networks: {front: {aliases: [www]}, back: }
  db:
    <<: *server
    environment: {WHO: db}
    hostname: pg
    networks: [back]
  outer:
    <<: *client
    networks: [front]
    volumes: [./out/outer:/out]
  inner:
    <<: *client
    networks: [back]
    links: ["db:sql"]
    volumes: [./out/inner:/out]
  side:
    <<: *client
    network_mode: service:db
    command: [sh, -c, "echo $$(wget -qO- 127.0.0.1) $$(wget -qO- web) > /out/found"]
    volumes: [./out/side:/out]

networks: {front: , back: }
