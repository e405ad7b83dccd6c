# Leaves the service out: older images do not know it, and controllers that join later do not have it.

x-controller: &controller
  environment: {PILOTHOUSE_SERVICES__WEB: "", PILOTHOUSE_CHECKS__WEB: ""}

services:
  controller-1: *controller
  controller-2: *controller
  controller-3: *controller
  router-1:
    environment: {PILOTHOUSE_OUTPUT__FORWARD: ""}
