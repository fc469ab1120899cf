# Pi-hole at https://pihole.local. Put this file beside the Compose file from
# https://github.com/pi-hole/docker-pi-hole#quick-start, and run `rpiomega deploy --node NODE` there.
# DNS answers on that node's address. For one that survives its board, see ../pihole-replicated.
services:
  pihole:
    x-ingress: {name: pihole, port: 80}    # replaces the published ports 80 and 443
    environment:
      FTLCONF_webserver_domain: ${RPIOMEGA_HOST}    # under this name, / leads to /admin
      FTLCONF_ntp_sync_active: "false"    # the node sets its own clock
