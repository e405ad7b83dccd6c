#!/usr/bin/env bash
# docker/packages/examples.sh BINARY OUT: writes the example configurations with the paths of the Debian package to OUT.

set -euo pipefail
(($# == 2)) || { echo "usage: docker/packages/examples.sh BINARY OUT" >&2; exit 2; }
binary=$1
out=$2
mkdir -p "$out"

# replaced FILE PATTERN REPLACEMENT: replaces a whole line, which must exist.
replaced() {
    grep -q "^$2\$" "$1" || { echo "error: the example $1 has no line $2; update docker/packages/examples.sh" >&2; exit 1; }
    sed -i "s|^$2\$|$3|" "$1"
}
for kind in controller router; do
    example=$out/$kind.toml
    "$binary" "$kind" example-config >"$example"
    replaced "$example" 'data_dir = ".*"' "data_dir = \"/var/lib/pilothouse/$kind\""
    replaced "$example" 'dir = "/etc/pilothouse/tls"' "dir = \"/etc/pilothouse/tls/$kind\""
done
replaced "$out/controller.toml" '#admin_socket = \(".*"\).*' 'admin_socket = \1'
replaced "$out/router.toml" '#json_file = ".*".*' '#json_file = "/run/pilothouse-router/controllers.json"'
