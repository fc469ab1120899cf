# Uptime Kuma watches your sites and devices: https://github.com/louislam/uptime-kuma
#
#   rpiomega deploy examples/uptime-kuma/compose.yaml    # then open https://kuma.local
services:
  app:
    image: louislam/uptime-kuma:2
    volumes: ["data:/app/data"]
    restart: unless-stopped
    x-ingress: {name: kuma, port: 3001}

volumes:
  data:
