services:
  scans:
    image: scans:latest
    pull_policy: never
    command: tail -f /dev/null
    init: true
    restart: unless-stopped
    volumes:
      - ./consume:/consume
