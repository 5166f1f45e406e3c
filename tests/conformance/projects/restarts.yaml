# Each run writes an x, and exits with the next of its CODES; after the last it stays.
x-run: &run
  image: synod-test:1
  init: true
  volumes: [./out:/out]
  command:
    - sh
    - -c
    - |
      echo x >> /out/$$NAME
      code=$$(echo $$CODES stay | cut -d ' ' -f $$(wc -l < /out/$$NAME))
      [ $$code = stay ] && exec sleep 600
      exit $$code

services:
  default: {<<: *run, environment: {NAME: default, CODES: "1"}}
  never: {<<: *run, environment: {NAME: never, CODES: "0"}, restart: "no"}
  until-success: {<<: *run, environment: {NAME: until-success, CODES: "1 0"}, restart: on-failure}
  limited: {<<: *run, environment: {NAME: limited, CODES: "1 1"}, restart: "on-failure:1"}
  policy:
    <<: *run
    environment: {NAME: policy, CODES: "1 1"}
    deploy: {restart_policy: {condition: on-failure, max_attempts: 1}}
  always: {<<: *run, environment: {NAME: always, CODES: "0 1 0"}, restart: always}
  unless-stopped: {<<: *run, environment: {NAME: unless-stopped, CODES: "0"}, restart: unless-stopped}
