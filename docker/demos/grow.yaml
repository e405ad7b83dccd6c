# Extends docker/compose.yaml with five more controllers that join. Their ids are in their certificates.

x-more: &more
  image: ${PILOTHOUSE_IMAGE:-pilothouse:dev}
  command: [controller, run]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 15s
  mem_limit: 512m
  cpus: 1.0
  pids_limit: 256
  tmpfs: ["/run/pilothouse:uid=65532,gid=65532,mode=0700"]

x-environment: &environment
  PILOTHOUSE_JOIN: "true"
  PILOTHOUSE_DATA_DIR: /data/controller
  PILOTHOUSE_TLS__DIR: /data/keys
  PILOTHOUSE_BACKUP__DIR: /backup
  PILOTHOUSE_LISTEN__PEER: "0.0.0.0:7001"
  PILOTHOUSE_LISTEN__ROUTER: "0.0.0.0:7002"
  PILOTHOUSE_LISTEN__ADMIN: "0.0.0.0:7003"
  PILOTHOUSE_LISTEN__HTTP: "0.0.0.0:7004"
  PILOTHOUSE_ADMIN_SOCKET: /run/pilothouse/admin.sock

services:
  controller-4:
    <<: *more
    environment:
      <<: *environment
      PILOTHOUSE_NAME: controller-4
      PILOTHOUSE_ADVERTISE__PEER: '["https://controller-4.cluster:7001"]'
      PILOTHOUSE_ADVERTISE__ROUTER: '["https://controller-4:7002"]'
      PILOTHOUSE_ADVERTISE__ADMIN: '["https://controller-4.cluster:7003"]'
    volumes: ["controller-4:/data", "backups:/backup"]
    networks: {cluster: {aliases: [controller-4.cluster]}, edge: {}}

  controller-5:
    <<: *more
    environment:
      <<: *environment
      PILOTHOUSE_NAME: controller-5
      PILOTHOUSE_ADVERTISE__PEER: '["https://controller-5.cluster:7001"]'
      PILOTHOUSE_ADVERTISE__ROUTER: '["https://controller-5:7002"]'
      PILOTHOUSE_ADVERTISE__ADMIN: '["https://controller-5.cluster:7003"]'
    volumes: ["controller-5:/data", "backups:/backup"]
    networks: {cluster: {aliases: [controller-5.cluster]}, edge: {}}

  controller-6:
    <<: *more
    environment:
      <<: *environment
      PILOTHOUSE_NAME: controller-6
      PILOTHOUSE_ADVERTISE__PEER: '["https://controller-6.cluster:7001"]'
      PILOTHOUSE_ADVERTISE__ROUTER: '["https://controller-6:7002"]'
      PILOTHOUSE_ADVERTISE__ADMIN: '["https://controller-6.cluster:7003"]'
    volumes: ["controller-6:/data", "backups:/backup"]
    networks: {cluster: {aliases: [controller-6.cluster]}, edge: {}}

  controller-7:
    <<: *more
    environment:
      <<: *environment
      PILOTHOUSE_NAME: controller-7
      PILOTHOUSE_ADVERTISE__PEER: '["https://controller-7.cluster:7001"]'
      PILOTHOUSE_ADVERTISE__ROUTER: '["https://controller-7:7002"]'
      PILOTHOUSE_ADVERTISE__ADMIN: '["https://controller-7.cluster:7003"]'
    volumes: ["controller-7:/data", "backups:/backup"]
    networks: {cluster: {aliases: [controller-7.cluster]}, edge: {}}

  controller-8:
    <<: *more
    environment:
      <<: *environment
      PILOTHOUSE_NAME: controller-8
      PILOTHOUSE_ADVERTISE__PEER: '["https://controller-8.cluster:7001"]'
      PILOTHOUSE_ADVERTISE__ROUTER: '["https://controller-8:7002"]'
      PILOTHOUSE_ADVERTISE__ADMIN: '["https://controller-8.cluster:7003"]'
    volumes: ["controller-8:/data", "backups:/backup"]
    networks: {cluster: {aliases: [controller-8.cluster]}, edge: {}}

volumes:
  controller-4:
  controller-5:
  controller-6:
  controller-7:
  controller-8:
