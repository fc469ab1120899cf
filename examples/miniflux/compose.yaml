# Miniflux, a feed reader with PostgreSQL: https://miniflux.app/docs/docker.html
#
#   cp examples/miniflux/.env.example examples/miniflux/.env    # and set both passwords
#   rpiomega deploy examples/miniflux/compose.yaml              # then log in as admin at https://miniflux.local
services:
  app:
    image: miniflux/miniflux:latest
    ports: ["8070:8080"]
    environment:
      BASE_URL: ${RPIOMEGA_URL}
      DATABASE_URL: postgres://miniflux:${DB_PASSWORD:?set it in .env}@db/miniflux?sslmode=disable
      RUN_MIGRATIONS: "1"
      CREATE_ADMIN: "1"
      ADMIN_USERNAME: admin
      ADMIN_PASSWORD: ${ADMIN_PASSWORD:?set it in .env}
    healthcheck:
      test: [CMD, /usr/bin/miniflux, -healthcheck, auto]
      start_period: 2m    # for its migrations; meanwhile Docker checks every 5 s
    depends_on:
      db: {condition: service_healthy}
    restart: unless-stopped

  db:
    image: postgres:17
    environment:
      POSTGRES_USER: miniflux
      POSTGRES_PASSWORD: ${DB_PASSWORD:?set it in .env}
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD, pg_isready, -U, miniflux]
      interval: 10s
      start_period: 2m
    restart: unless-stopped

volumes:
  db:
