#!/bin/sh
# Managed by Salt, salt/apps/init.sls.
#
# The task of an app's Swarm service: starts the app, forwards its routes, and stops it on SIGTERM. Its image has only
# links to the node's own programs in /host. While the app runs, only this shell and HAProxy use memory.
set -u
app=$1
self=$(cat /proc/sys/kernel/random/uuid)
owner=/host/run/rpiomega/apps/$app/supervisor
program="chroot /host python3 -I /usr/local/lib/rpiomega/supervise-app"

stop() {
    # Swarm starts a new supervisor before it ends the old one, which then leaves the app alone.
    [ "$(cat "$owner")" = "$self" ] || exit 0
    date +%s.%N >> "/host/var/lib/rpiomega/apps/$app/stops"
    kill "${child:-}" 2>/dev/null
    $program stop "$app"
    exit 0
}

mkdir -p "${owner%/*}" && echo "$self" > "$owner"
trap stop TERM
$program start "$app" > /haproxy.cfg &
child=$!
wait $child || exit

if [ -s /haproxy.cfg ]; then haproxy -db -f /haproxy.cfg & else sleep infinity & fi
child=$!
touch /started
wait $child
