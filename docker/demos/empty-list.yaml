# Extends docker/compose.yaml for the demo `empty-list`: a controller that violates the protocol, and a router that knows
# no other controller.

x-service: &service
  image: ${PILOTHOUSE_IMAGE:-pilothouse:dev}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  networks: [edge]

services:
  hostile:
    <<: *service
    command:
      - conformance
      - router
      - --listen=0.0.0.0:7002
      - --advertise=https://hostile:7002
      - --tls-dir=/data/keys
      - --case=empty-list
      - --case=no-endpoints
      - --case=older-version
      - --case=foreign-cluster
      - --case=truncated
    healthcheck: {disable: true}
    volumes: ["hostile:/data"]

  hostile-target:
    <<: *service
    command: [router, run]
    environment:
      PILOTHOUSE_ID: router-1
      PILOTHOUSE_DATA_DIR: /data/router
      PILOTHOUSE_TLS__DIR: /keys
      PILOTHOUSE_SEEDS: '["https://hostile:7002"]'
      PILOTHOUSE_HTTP: "127.0.0.1:7080"
    volumes: ["router-1:/data", "router-1-keys:/keys"]

volumes:
  hostile:
