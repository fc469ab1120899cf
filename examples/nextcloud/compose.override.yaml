# Nextcloud at https://nextcloud.local. Put this file beside the Compose file from
# https://github.com/nextcloud/docker#base-version---apache, and run `rpiomega deploy` there.
services:
  app:
    x-ingress: {name: nextcloud, port: 80}
    environment:
      # With this, Nextcloud does not check trusted_domains, which only an installation by variables would set.
      OVERWRITEHOST: ${RPIOMEGA_HOST}
      OVERWRITEPROTOCOL: https
      OVERWRITECLIURL: ${RPIOMEGA_URL}
      TRUSTED_PROXIES: 172.16.0.0/12
      APACHE_DISABLE_REWRITE_IP: "1"    # otherwise Nextcloud does not see that the proxy has sent a request
  redis:
    labels:
      rpiomega.data: disposable    # a cache
