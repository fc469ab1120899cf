# Jellyfin at https://jellyfin.local. Put this file beside the Compose file from
# https://jellyfin.org/docs/general/installation/container, and run `rpiomega deploy` there.
# Then add 172.16.0.0/12 under Dashboard > Networking > Known proxies; Jellyfin has no variable for that.
services:
  jellyfin:
    x-ingress: {name: jellyfin, port: 8096}
    environment:
      JELLYFIN_PublishedServerUrl: ${RPIOMEGA_URL}
    labels:
      rpiomega.data: "disposable:/cache, shared:/media"    # the site file can exclude the media from backups
