#!/bin/sh
# Managed by Salt, salt/apps/init.sls.
#
# The task of an app's Swarm service: starts the app, forwards its routes, and stops it on SIGTERM. Its image has only
# links to the node's own programs in /host. While the app runs, only this shell and HAProxy use memory.
#
# On SIGUSR1, which the fence sends, it starts the app again. A new task would have to wait for the swarm's leader.
set -u
app=$1
self=$(cat /proc/sys/kernel/random/uuid)
owner=/host/run/rpiomega/apps/$app/supervisor
program="chroot /host python3 -I /usr/local/lib/rpiomega/omega/run.py omega.apps.run.supervisor"

stop() {
    # Swarm starts a new supervisor before it ends the old one, which then leaves the app alone.
    [ "$(cat "$owner")" = "$self" ] || exit 0
    date +%s.%N >> "/host/var/lib/rpiomega/apps/$app/stops"
    kill "${child:-}" 2>/dev/null
    $program stop "$app"
    exit 0
}

# HAProxy talks to the app and its clients. It is never root, and sees only /proxy: its configuration, and the node's
# programs and libraries, which rpiomega.apps.project.ingress mounts there read-only.
proxy() {
    ln -sfn usr/lib /proxy/lib
    [ ! -d /lib64 ] || cp -RP /lib64/. /proxy/lib64  # on amd64: a link to the dynamic loader
    chmod a+rX /proxy /proxy/usr /proxy/haproxy.cfg
    exec setpriv --no-new-privs chroot --userspec=65534:65534 --groups=65534 /proxy /sbin/haproxy -db -f /haproxy.cfg
}

# A signal ends `wait`, with a status above 128.
serve() {
    $program start "$app" > /proxy/haproxy.cfg &
    child=$!
    wait $child || return

    if [ -s /proxy/haproxy.cfg ]; then proxy & else sleep infinity & fi
    child=$!
    touch /started
    $again || wait $child
}

mkdir -p "${owner%/*}" && echo "$self" > "$owner"
trap stop TERM
trap 'again=true' USR1
while true; do
    again=false
    serve
    status=$?
    $again || exit $status
    kill $child 2>/dev/null && kill -CONT $child 2>/dev/null  # a stopped process ends only when it continues
    wait $child 2>/dev/null
done
