#!/bin/sh
# The entrypoint of Lictor's image. It accepts the commands and environment variables of Consul's image, which
# docs/reference/containers.md lists.
set -eu

data_dir=${CONSUL_DATA_DIR:-/consul/data}
config_dir=${CONSUL_CONFIG_DIR:-/consul/config}

# Only the drop-in image has an init process.
init=/usr/local/lib/lictor/container-init
[ -x "$init" ] || init=''

fail() {
  echo "docker-entrypoint.sh: $*" >&2
  exit 1
}

# Prints the address template for the network interface $2, which the variable named $1 has selected.
address_of() {
  case $2 in
  *[!A-Za-z0-9_.:@-]*) fail "$1 must be the name of a network interface, such as eth0, not '$2'" ;;
  esac
  printf '{{ GetInterfaceIP "%s" }}' "$2"
}

# Returns whether the arguments select development mode, which uses no data directory.
is_dev() {
  for argument; do
    case $argument in -dev | --dev | -dev=true | --dev=true) return 0 ;; esac
  done
  return 1
}

if [ -n "${CONSUL_LOCAL_CONFIG:-}" ]; then
  [ -d "$config_dir" ] ||
    fail "cannot write CONSUL_LOCAL_CONFIG: the directory $config_dir does not exist: create it, or change CONSUL_CONFIG_DIR"
  # The configuration may contain keys and tokens.
  (umask 077 && printf '%s\n' "$CONSUL_LOCAL_CONFIG" >"$config_dir/local.json") ||
    fail "cannot write CONSUL_LOCAL_CONFIG to $config_dir/local.json: make the directory writable for user $(id -u)"
fi

# With a join token, the image's default command would start a development server instead of joining the cluster.
if [ -n "${LICTOR_JOIN_TOKEN:-}${LICTOR_JOIN_TOKEN_FILE:-}" ] && [ "$*" = 'agent -dev -client 0.0.0.0' ]; then
  set -- agent
fi

case ${1:--help} in
agent)
  shift
  # These options come before the user's, because the last occurrence of an option counts.
  if [ -n "${CONSUL_CLIENT:-}" ]; then
    set -- "$CONSUL_CLIENT" "$@"
  elif [ -n "${CONSUL_CLIENT_INTERFACE:-}" ]; then
    address=$(address_of CONSUL_CLIENT_INTERFACE "$CONSUL_CLIENT_INTERFACE")
    set -- "-client=$address" "$@"
  fi
  if [ -n "${CONSUL_BIND:-}" ]; then
    set -- "$CONSUL_BIND" "$@"
  elif [ -n "${CONSUL_BIND_INTERFACE:-}" ]; then
    address=$(address_of CONSUL_BIND_INTERFACE "$CONSUL_BIND_INTERFACE")
    set -- "-bind=$address" "$@"
  fi
  is_dev "$@" || set -- "-data-dir=$data_dir" "$@"
  set -- consul agent "-config-dir=$config_dir" "$@"
  ;;
init | enroll)
  subcommand=$1
  shift
  set -- lictor "$subcommand" "-config-dir=$config_dir" "-data-dir=$data_dir" "$@"
  ;;
consul | lictor) ;;
-* | help) set -- consul "$@" ;;
*)
  consul help "$1" >/dev/null 2>&1 || exec ${init:+"$init"} "$@"
  set -- consul "$@"
  ;;
esac

# The agent is its own init process.
[ "${2:-}" = agent ] || set -- ${init:+"$init"} "$@"

# A container that starts as root, as the drop-in image does, takes over its volumes and then drops its privileges.
if [ "$(id -u)" = 0 ] && [ -z "${CONSUL_DISABLE_PERM_MGMT+set}" ]; then
  uid=${CONSUL_UID:-100} gid=${CONSUL_GID:-1000}
  for path in "$data_dir" "$config_dir" ${CONSUL_LOCAL_CONFIG:+"$config_dir/local.json"}; do
    # A read-only mount keeps its owner. The agent reports it if that prevents access.
    [ ! -e "$path" ] || [ "$(stat -c %u "$path")" = "$uid" ] || chown -h "$uid:$gid" "$path" || true
  done
  # An earlier agent may have run as another user. The trailing slash follows only the directory's own symbolic link.
  [ ! -d "$data_dir" ] || chown -hR --preserve-root "$uid" "$data_dir/" || true
  if [ -n "${CONSUL_ALLOW_PRIVILEGED_PORTS+set}" ]; then
    set -- --inh-caps=+net_bind_service --ambient-caps=+net_bind_service "$@"
  fi
  set -- setpriv "--reuid=$uid" "--regid=$gid" --clear-groups "$@"
fi

exec "$@"
