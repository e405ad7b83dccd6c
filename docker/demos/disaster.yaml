# Extends docker/compose.yaml and grow.yaml for the demo `disaster`: two controllers for the cluster that is restored
# from a backup. They get the network names of lost controllers, like a DNS change, so that routers find them.

services:
  controller-6:
    networks: {edge: {aliases: [controller-1]}}
  controller-7:
    networks: {edge: {aliases: [controller-2]}}
