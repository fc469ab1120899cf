# Paperless-ngx at https://paperless.local. Put this file beside docker-compose.yml, docker-compose.env and .env from
# https://docs.paperless-ngx.com/setup/#docker, and run `rpiomega deploy` there.
services:
  webserver:
    x-ingress: {name: paperless, port: 8000}
    environment:
      PAPERLESS_URL: ${RPIOMEGA_URL}
      PAPERLESS_CSRF_TRUSTED_ORIGINS: ${RPIOMEGA_URLS}    # under any other name, the login fails its CSRF check
  broker:
    labels:
      rpiomega.data: "disposable:/data"    # the queue of tasks
