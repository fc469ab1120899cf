# What a household runs, written as people write it: nothing here says on which node a service runs.
# The lab deploys this stack, and its tests check that no acknowledged write is lost (`rpiomega help lab`).
#
#   on a manager:       openssl rand -hex 16 | sudo docker secret create household_db_password -
#   on the workstation: rpiomega deploy examples/household/compose.yml
version: "3.8"

x-app: &app
  image: python:3-slim
  configs: [{source: app, target: /app.py}]

services:
  web:
    <<: *app
    command: python /app.py web orders notes sensors inbox
    ports: ["8080:8000"]
    x-ingress: {name: household, port: 8000}
    deploy:
      replicas: 2

  db:
    image: postgres:17
    environment:
      POSTGRES_DB: app
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes: ["db:/var/lib/postgresql/data"]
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

  notes:  # SQLite on a volume
    <<: *app
    command: python /app.py sqlite /data/notes.db
    volumes: ["notes:/data"]
    deploy:
      restart_policy: {condition: on-failure}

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
    external: true
    name: household_db_password
