# Each step takes a while, so that one that did not wait would write its line too early.
x-step: &step
  image: synod-test:1
  init: true
  volumes: [./out:/out]

services:
  db:
    <<: *step
    image: synod-test:checked  # its HEALTHCHECK passes once there is /tmp/ready
    command: [sh, -c, "sleep 2; echo db >> /out/order; touch /tmp/ready; exec sleep 600"]
  migrate:
    <<: *step
    command: [sh, -c, "sleep 1; echo migrate-$RELEASE >> /out/order"]
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *step
    command: [sh, -c, "echo web-$RELEASE >> /out/order; exec sleep 600"]
    depends_on: {migrate: {condition: service_completed_successfully}}
  proxy:
    <<: *step
    command: [sh, -c, "grep -c migrate /out/order > /out/proxy; exec sleep 600"]
    depends_on: {web: {condition: service_started}}
