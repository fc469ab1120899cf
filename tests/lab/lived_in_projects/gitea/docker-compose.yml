services:
  server:
    image: gitea/gitea:1
    container_name: gitea
    restart: unless-stopped
    environment:
      - USER_UID=1001
      - USER_GID=1001
      - GITEA__security__INSTALL_LOCK=true
    ports:
      - "3000:3000"
    volumes:
      - /srv/gitea:/data
      - /etc/localtime:/etc/localtime:ro
    networks: [proxy]
networks:
  proxy:
    external: true
