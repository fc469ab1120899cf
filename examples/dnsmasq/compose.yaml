# A DNS and DHCP server for your network: docs/how-to/popular-apps.md. Edit dnsmasq.conf first.
name: dnsmasq
x-address: 192.168.1.53     # also in dnsmasq.conf
services:
  server:
    image: dockurr/dnsmasq
    entrypoint: [dnsmasq, --keep-in-foreground, --user=root, --log-facility=-]
    network_mode: host      # DHCP needs broadcasts, and the log shows the clients' own addresses
    cap_add: [NET_ADMIN]
    volumes:
      - ./dnsmasq.conf:/etc/dnsmasq.conf:ro
      - leases:/var/lib/misc
    restart: unless-stopped
volumes:
  leases:
