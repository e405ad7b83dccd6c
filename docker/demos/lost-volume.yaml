# Extends docker/compose.yaml for the demo `lost-volume`: controller-3 joins with the id of another certificate.

services:
  controller-3:
    environment:
      PILOTHOUSE_JOIN: "true"
      # Variables without a value are not set.
      PILOTHOUSE_ID:
      PILOTHOUSE_INITIAL_MEMBERS:
      PILOTHOUSE_TLS__DIR: /data/keys
