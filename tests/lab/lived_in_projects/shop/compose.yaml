services:
  shop:
    image: python:3-slim
    container_name: shop
    command: python -B -m http.server --directory /data 8000
    init: true
    restart: unless-stopped
    user: ${SHOP_USER:-0:0}
    ports:
      - ${SHOP_ADDRESS:-0.0.0.0}:8060:8000
    environment:
      ADMIN_PASSWORD: ${SHOP_PASSWORD:-changeme}
    env_file: /opt/secrets/shop.env
    volumes:
      - ./data:/data
