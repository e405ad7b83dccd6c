#!/usr/bin/env bash
# docker/packages/binary.sh: compiles the static release binary and prints its path. Needs Rust and gcc. BINARY=FILE
# only checks an existing one. PILOTHOUSE_BUILD=quick compiles without optimization.

set -euo pipefail
cd "$(dirname "$0")/../.."

# These functions load the host's name service modules (nsswitch.conf), and with them a second libc, which crashes the
# process.
lookups='getaddrinfo|gethostbyname2?'
if [[ -z ${BINARY:-} ]]; then
    case ${PILOTHOUSE_BUILD:-optimized} in
        optimized) profile=release ;;
        quick) profile=dev ;;
        *) echo "error: PILOTHOUSE_BUILD is neither quick nor optimized" >&2 && exit 2 ;;
    esac
    cargo fetch --locked >&2
    source docker/packages/flags.sh
    cargo build --locked --profile "$profile" --package pilothouse >&2
    BINARY=${CARGO_TARGET_DIR:-target}/$CARGO_BUILD_TARGET/${profile/dev/debug}/pilothouse
    # A given binary may be of an older release, which looks its user up. musl does that without modules.
    [[ $CARGO_BUILD_TARGET == *-musl* ]] || lookups+='|getpw(nam|uid|ent)|getgr(nam|gid|ent|ouplist)'
fi
if [[ ! -f $BINARY ]]; then
    echo "error: binary $BINARY does not exist" >&2
    echo "hint: without BINARY, the script compiles one" >&2
    exit 1
fi
# A dynamic binary would need the libraries of this host.
if [[ $(readelf --program-headers "$BINARY") == *INTERP* ]]; then
    echo "error: $BINARY is not static" >&2
    echo "hint: build it with docker/packages/binary.sh, or with the flags of docker/packages/flags.sh" >&2
    exit 1
fi
if readelf --symbols --wide "$BINARY" | grep -E " ($lookups)(_r)?\$" >&2; then
    echo "error: $BINARY looks up hosts or users through the libc" >&2
    echo "hint: use src/net for hosts and src/console/host/user_home.rs for users; cargo tree finds a dependency that does not" >&2
    exit 1
fi
realpath -e "$BINARY"
