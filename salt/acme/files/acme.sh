#!/bin/sh
# Managed by Salt, salt/acme/init.sls. Obtains the wildcard certificate, or renews it 30 days before it expires.
set -eu
umask 077

# One directory per account: another server or email address needs a registration and a certificate of its own.
state={{ ingress.secrets }}/lego/{{ ((ingress.acme.server ~ ' ' ~ ingress.acme.email) | sha256)[:12] }}
issued=$state/certificates/_.{{ ingress.domain }}
certificate={{ certificate }}

if [ -e "$issued.crt" ]; then
    set -- renew --days 30 --no-random-sleep
else
    set -- run
fi
lego --accept-tos --path "$state" --server '{{ ingress.acme.server }}' --email '{{ ingress.acme.email }}' \
    --dns '{{ ingress.acme.provider }}' --domains '*.{{ ingress.domain }}' \
    {% for address in ingress.acme.resolvers %}--dns.resolvers {{ address }}:53 {% endfor %}"$@"

# The Salt master, which may not run as root, reads this file for the managers' pillars.
mkdir -p "$(dirname "$certificate")"
cat "$issued.crt" "$issued.key" > "$certificate.new"
chown --reference={{ ingress.secrets }} "$(dirname "$certificate")" "$certificate.new"
sync "$certificate.new"
mv "$certificate.new" "$certificate"
