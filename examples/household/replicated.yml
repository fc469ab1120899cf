# An app that fails over: PostgreSQL, SQLite and uploaded files, all in its folder. `make demo-failover` pulls its plug.
#
#   rpiomega deploy examples/household/replicated.yml    # needs .env as compose.yml does, and `replication` in the site
name: diary
x-replicate: auto

x-app: &app
  image: python:3-slim
  configs: [{source: app, target: /app.py}]
  expose: [8000]
  restart: unless-stopped

services:
  api:
    <<: *app
    command: python /app.py web orders notes uploads
    ports: ["8082:8000"]
    volumes: ["/etc/timezone:/etc/timezone:ro", "/etc/localtime:/etc/localtime:ro"]
    restart: always
    x-ingress: {name: diary, port: 8000}

  db:
    image: postgres:17
    environment: {POSTGRES_DB: app, POSTGRES_PASSWORD_FILE: /run/secrets/db_password}
    secrets: [db_password]
    volumes: ["orders:/var/lib/postgresql/data"]
    restart: unless-stopped

  orders:
    <<: *app
    command: python /app.py postgres db
    secrets: [db_password]
    depends_on: [db]

  notes:
    <<: *app
    command: python /app.py sqlite /data/notes.db
    volumes: ["notes:/data"]

  uploads:
    <<: *app
    command: python /app.py files /data
    volumes: ["uploads:/data"]

volumes:
  orders:
  notes:
  uploads:

configs:
  app:
    file: ./app.py

secrets:
  db_password:
    environment: DB_PASSWORD
