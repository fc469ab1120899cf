version: "3.8"
services:
  wordpress:
    image: wordpress:6
    container_name: wordpress
    restart: always
    depends_on: [db]
    ports:
      - 8085:80
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: wordpress
      WORDPRESS_DB_USER: wordpress
      WORDPRESS_DB_PASSWORD: ${DB_PASSWORD}
    volumes:
      - html:/var/www/html
    networks: [default, proxy]
  db:
    image: mariadb:11
    restart: always
    environment:
      - MARIADB_DATABASE=wordpress
      - MARIADB_USER=wordpress
      - MARIADB_PASSWORD=${DB_PASSWORD}
      - MARIADB_ROOT_PASSWORD=${DB_ROOT_PASSWORD}
    volumes:
      - ./db:/var/lib/mysql
volumes:
  html:
networks:
  proxy:
    external: true
