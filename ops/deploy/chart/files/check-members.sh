#!/bin/sh
# Fails if the StatefulSet $NAME would have no pod for a member at the size $REPLICAS. $DOMAIN is that of its pods.
set -eu

refuse() {
    printf 'error: %s\n  fix: %s\n' "$1" "$2"
    exit 5
}

if members=$(ringwood member list --all); then
    beyond=$(echo "$members" | awk -v prefix="$NAME-" -v size="$REPLICAS" '
        index($1, prefix) == 1 {
            ordinal = substr($1, length(prefix) + 1)
            if (ordinal ~ /^[0-9]+$/ && ordinal + 0 >= size + 0) printf " %s", $1
        }')
    [ -z "$beyond" ] || refuse "with replicas=$REPLICAS, these members would have no pod:$beyond" \
        "raise replicas, or first run: ringwood member remove$beyond --wait"
elif getent hosts "$NAME-$REPLICAS.$DOMAIN" >/dev/null; then
    # Without such a pod, the upgrade may be what repairs the cluster.
    refuse "replicas=$REPLICAS would delete $NAME-$REPLICAS, and the cluster does not tell whether that is a member" \
        "keep the number of replicas until the cluster answers"
fi
