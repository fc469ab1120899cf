# What a household runs, written as people write it: nothing here says on which node it runs. front.yml has its web
# service. The lab deploys both, and its tests check that no acknowledged write is lost (`rpiomega help lab`).
#
#   echo "DB_PASSWORD=$(openssl rand -hex 16)" > examples/household/.env
#   rpiomega deploy examples/household/compose.yml
x-app: &app
  image: python:3-slim
  configs: [{source: app, target: /app.py}]
  expose: [8000]
  restart: unless-stopped

services:
  api:
    <<: *app
    command: python /app.py web orders notes sensors inbox
    ports: ["8081:8000"]
    volumes: ["/etc/timezone:/etc/timezone:ro", "/etc/localtime:/etc/localtime:ro"]
    restart: always
    x-ingress: {name: household-api, port: 8000}

  db:
    image: postgres:17
    environment:
      POSTGRES_DB: app
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes: ["db:/var/lib/postgresql/data"]
    restart: unless-stopped
    labels:
      rpiomega.backup: dump
      rpiomega.backup.dump: pg_dump -U postgres --clean --if-exists --create app
      rpiomega.backup.restore: >-
        sed '/^DROP DATABASE/s/;/ WITH (FORCE);/' | psql -U postgres -q -v ON_ERROR_STOP=1 -o /dev/null
      rpiomega.backup.check: >-
        su postgres -s /bin/sh -c 'initdb -D /tmp/db --auth=trust >/tmp/log;
        pg_ctl -D /tmp/db -w -l /tmp/log -o "-k /tmp -h \"\"" start >/dev/null;
        psql -h /tmp -q -v ON_ERROR_STOP=1 -o /dev/null' <$$RPIOMEGA_RESTORED/dump

  orders:  # writes to PostgreSQL
    <<: *app
    command: python /app.py postgres db
    secrets: [db_password]
    depends_on: [db]

  notes:  # SQLite on a volume
    <<: *app
    command: python /app.py sqlite /data/notes.db
    volumes: ["notes:/data"]
    restart: "no"

  sensors:  # SQLite in a folder of the node
    <<: *app
    command: python /app.py sqlite /data/sensors.db
    volumes: ["/srv/household/sensors:/data"]

  inbox:  # SQLite on an anonymous volume
    <<: *app
    command: python /app.py sqlite /data/inbox.db
    volumes: ["/data"]

volumes:
  db:
  notes:

configs:
  app:
    file: ./app.py

secrets:
  db_password:
    environment: DB_PASSWORD
