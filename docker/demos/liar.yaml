# Extends docker/compose.yaml for the demo `liar`: a malicious controller that replaces controller-3. Routers have a
# session with every controller, so that all of them connect to it.

x-sessions: &sessions
  environment: {PILOTHOUSE_SESSIONS: "3"}

services:
  router-1: *sessions
  router-2: *sessions
  router-3: *sessions

  liar:
    image: ${PILOTHOUSE_IMAGE:-pilothouse:dev}
    command:
      - conformance
      - liar
      - --listen=0.0.0.0:7002
      - --advertise=https://controller-3:7002
      - --tls-dir=/keys
      - --routers=3
      - --within=80
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: "no"
    healthcheck: {disable: true}
    volumes: ["controller-3-keys:/keys:ro"]
    networks: {edge: {aliases: [controller-3]}}
