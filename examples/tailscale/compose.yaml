# A Tailscale subnet router for the ingress address: docs/how-to/names.md.
# The settings: https://tailscale.com/docs/features/containers/docker/docker-params
name: tailscale
x-replicate: auto
services:
  router:
    image: tailscale/tailscale:stable
    environment:
      TS_AUTHKEY: ${TS_AUTHKEY:?copy .env.example to .env, and fill it in}
      TS_ROUTES: ${TS_ROUTES:?}
      TS_HOSTNAME: rpiomega
      TS_USERSPACE: "true"    # needs no device and no capability
      # After a failover it is the same machine, and does not log in again.
      TS_STATE_DIR: /state
      TS_AUTH_ONCE: "true"
    volumes:
      - state:/state
    restart: unless-stopped
volumes:
  state:
