# wg-easy 15 at https://vpn.local: docs/how-to/names.md. Put this file beside the docker-compose.yml from
# https://github.com/wg-easy/wg-easy.
services:
  wg-easy:
    x-ingress: {name: vpn, port: 51821}
    # The image selects legacy iptables, which Raspberry Pi OS lacks since Linux 6.18 (wg-easy/wg-easy#2614).
    # The last line is the image's own command.
    command:
      - sh
      - -ec
      - |
        for program in iptables ip6tables; do
          ln -sf "$$program-nft" "/usr/sbin/$$program"
        done
        exec /usr/bin/dumb-init node server/index.mjs
