# Extends docker/compose.yaml for the demo `own-router`: two routers in Python, and an operator who watches the fleet.

x-router: &router
  image: ${ROUTERS_IMAGE:-pilothouse-routers:dev}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # As process 1, Python would ignore the signal of `docker stop`.
  init: true
  networks: [edge]

services:
  example:
    <<: *router
    command: [python3, router.py, /data/router.toml]
    volumes: ["example:/data"]

  protocol-1:
    <<: *router
    command: [python3, protocol_1.py, /data/router.toml]
    volumes: ["protocol-1:/data"]

  watch:
    image: ${PILOTHOUSE_IMAGE:-pilothouse:dev}
    command: [routers, watch, --tls-dir=/keys]
    environment:
      PILOTHOUSE_ENDPOINT: https://controller-1.cluster:7003,https://controller-2.cluster:7003,https://controller-3.cluster:7003
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    healthcheck: {disable: true}
    volumes: ["viewer-keys:/keys:ro"]
    networks: [cluster]

volumes:
  example:
  protocol-1:
