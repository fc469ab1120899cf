"""Runs in a build container: pushes stand-ins for the images of WordPress, MariaDB, Gitea and nginx.

They have the real programs, and the users, volumes, ports, stop signals and most used variables of the official images.
Gitea has no SSH server and no s6.
"""

import registry_images as images

# For the entrypoints that drop their privileges. That of busybox cannot change the user.
SETPRIV = "mkdir $out/etc && cp /usr/bin/setpriv $out/usr/local/bin/ && libraries /usr/bin/setpriv\n"

WORDPRESS = r"""
add /usr/sbin/apache2 /usr/lib/apache2/modules /usr/lib/php/2* /etc/mime.types /usr/lib/*/libgcc_s.so.1
add /usr/lib/ssl/openssl.cnf /etc/ssl/openssl.cnf
mkdir -p $out/etc/apache2 $out/usr/src $out$(echo /etc/php/*/apache2)
printf 'extension=%s\n' mysqlnd mysqli ctype exif fileinfo iconv > $out$(echo /etc/php/*/apache2)/php.ini
echo "opcache.enable=1
zend_extension=opcache" >> $out$(echo /etc/php/*/apache2)/php.ini
printf 'root:x:0:0::/root:/bin/sh\nwww-data:x:33:33::/var/www:/bin/sh\n' > $out/etc/passwd
printf 'root:x:0:\nwww-data:x:33:\n' > $out/etc/group
install -d -o 33 -g 33 -m 1777 $out/var/www/html

# Debian's links lead to other packages, some of which are only recommended.
find -L /usr/share/wordpress /var/lib/wordpress -type l -delete
cp -rL /usr/share/wordpress $out/usr/src/
rm -rf $out/usr/src/wordpress/wp-content/languages $out/usr/src/wordpress/.htaccess
cat > $out/usr/src/wordpress/wp-config.php <<'PHP'
<?php
foreach (['HOST', 'NAME', 'USER', 'PASSWORD'] as $name) {
    define("DB_$name", getenv("WORDPRESS_DB_$name"));
}
define('DB_CHARSET', 'utf8mb4');
$table_prefix = getenv('WORDPRESS_TABLE_PREFIX') ?: 'wp_';
if (str_contains($_SERVER['HTTP_X_FORWARDED_PROTO'] ?? '', 'https')) {
    $_SERVER['HTTPS'] = 'on';
}
// The stand-in never contacts its makers' services.
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
eval(getenv('WORDPRESS_CONFIG_EXTRA') ?: '');
defined('ABSPATH') || define('ABSPATH', __DIR__ . '/');
require_once ABSPATH . 'wp-settings.php';
PHP
{
    for module in mpm_prefork authz_core dir mime; do
        echo "LoadModule ${module}_module /usr/lib/apache2/modules/mod_$module.so"
    done
    echo "LoadModule php_module $(echo /usr/lib/apache2/modules/libphp*.so)"
    cat <<'CONFIG'
ServerName localhost
Listen 80
User www-data
Group www-data
PidFile /run/apache2.pid
StartServers 2
MinSpareServers 1
ErrorLog /proc/self/fd/2
TypesConfig /etc/mime.types
DocumentRoot /var/www/html
DirectoryIndex index.php
AddHandler application/x-httpd-php .php
CONFIG
} > $out/etc/apache2/apache2.conf
cat > $out/usr/local/bin/docker-entrypoint.sh <<'SCRIPT'
#!/bin/sh -e
if [ "$1" = apache2-foreground ] && [ ! -e index.php ]; then
    echo "WordPress not found in $PWD - copying now..."
    cp -r /usr/src/wordpress/. .
    chown -R www-data:www-data .
fi
exec "$@"
SCRIPT
printf '#!/bin/sh\nrm -f /run/apache2.pid\nexec apache2 -DFOREGROUND\n' > $out/usr/local/bin/apache2-foreground
chmod 755 $out/usr/local/bin/*
"""

MARIADB = r"""
add /usr/sbin/mariadbd /usr/bin/mariadb /usr/bin/mariadb-install-db /usr/bin/my_print_defaults /usr/share/mariadb
printf 'root:x:0:0::/root:/bin/sh\nmysql:x:999:999::/var/lib/mysql:/bin/sh\n' > $out/etc/passwd
printf 'root:x:0:\nmysql:x:999:\n' > $out/etc/group
install -d -o 999 -g 999 $out/var/lib/mysql $out/run/mysqld
mkdir $out/etc/mysql
printf '[mariadbd]\nskip-name-resolve\ndatadir=/var/lib/mysql\n' > $out/etc/mysql/my.cnf
cat > $out/usr/local/bin/docker-entrypoint.sh <<'SCRIPT'
#!/bin/sh -e
[ "$1" = mariadbd ] || exec "$@"
if [ "$(id -u)" = 0 ]; then
    find /var/lib/mysql ! -user mysql -exec chown mysql: {} +
    exec /usr/local/bin/setpriv --reuid=mysql --regid=mysql --clear-groups "$0" "$@"
fi
if [ ! -d /var/lib/mysql/mysql ]; then
    mariadb-install-db --datadir=/var/lib/mysql --skip-test-db --auth-root-authentication-method=normal --force
    mariadbd --bootstrap <<SQL
FLUSH PRIVILEGES;
ALTER USER root@localhost IDENTIFIED BY '${MARIADB_ROOT_PASSWORD:?}';
CREATE DATABASE \`$MARIADB_DATABASE\`;
GRANT ALL ON \`$MARIADB_DATABASE\`.* TO '$MARIADB_USER'@'%' IDENTIFIED BY '$MARIADB_PASSWORD';
SQL
fi
exec "$@"
SCRIPT
chmod 755 $out/usr/local/bin/docker-entrypoint.sh
"""

GITEA = r"""
cp /tmp/gitea/bin/gitea $out/usr/local/bin/ && libraries /tmp/gitea/bin/gitea
add /usr/bin/git /usr/bin/bash /usr/lib/git-core /usr/share/git-core
mkdir $out/data
cat > $out/usr/bin/entrypoint <<'SCRIPT'
#!/bin/sh -e
printf 'root:x:0:0::/root:/bin/sh\ngit:x:%s:%s::/data/git:/bin/sh\n' "$USER_UID" "$USER_GID" > /etc/passwd
printf 'root:x:0:\ngit:x:%s:\n' "$USER_GID" > /etc/group
if [ ! -e /data/gitea/conf/app.ini ]; then
    mkdir -p /data/gitea/conf /data/git
    cat > /data/gitea/conf/app.ini <<CONFIG
[repository]
ROOT = /data/git/repositories
[server]
APP_DATA_PATH = /data/gitea
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
PATH = /data/gitea/gitea.db
[security]
INSTALL_LOCK = ${GITEA__security__INSTALL_LOCK:-false}
CONFIG
    chown -R git:git /data/gitea /data/git
fi
export HOME=/data/git USER=git
exec /usr/local/bin/setpriv --reuid=git --regid=git --clear-groups "$@"
SCRIPT
chmod 755 $out/usr/bin/entrypoint
"""

NGINX = r"""
add /usr/sbin/nginx /etc/nginx/mime.types
printf 'root:x:0:0::/root:/bin/sh\nnginx:x:101:101::/nonexistent:/bin/false\n' > $out/etc/passwd
printf 'root:x:0:\nnginx:x:101:\n' > $out/etc/group
mkdir -p $out/etc/nginx/conf.d $out/var/log/nginx $out/var/lib/nginx $out/usr/share/nginx/html
ln -s /dev/stdout $out/var/log/nginx/access.log
ln -s /dev/stderr $out/var/log/nginx/error.log
echo 'Welcome to nginx!' > $out/usr/share/nginx/html/index.html
echo 'server { listen 80; root /usr/share/nginx/html; }' > $out/etc/nginx/conf.d/default.conf
cat > $out/etc/nginx/nginx.conf <<'CONFIG'
user nginx;
error_log /var/log/nginx/error.log notice;
pid /run/nginx.pid;
events {}
http {
    include /etc/nginx/mime.types;
    access_log /var/log/nginx/access.log;
    include /etc/nginx/conf.d/*.conf;
}
CONFIG
"""

IMAGES = {
    "wordpress:6": (
        WORDPRESS,
        {
            "Env": [images.PATH],
            "Entrypoint": ["docker-entrypoint.sh"],
            "Cmd": ["apache2-foreground"],
            "WorkingDir": "/var/www/html",
            "Volumes": {"/var/www/html": {}},
            "ExposedPorts": {"80/tcp": {}},
            "StopSignal": "SIGWINCH",
        },
    ),
    "mariadb:11": (
        SETPRIV + MARIADB,
        {
            "Env": [images.PATH, "LANG=C.UTF-8"],
            "Entrypoint": ["docker-entrypoint.sh"],
            "Cmd": ["mariadbd"],
            "Volumes": {"/var/lib/mysql": {}},
            "ExposedPorts": {"3306/tcp": {}},
        },
    ),
    "gitea/gitea:1": (
        SETPRIV + GITEA,
        {
            "Env": [images.PATH, "GITEA_CUSTOM=/data/gitea", "USER_UID=1000", "USER_GID=1000"],
            "Entrypoint": ["/usr/bin/entrypoint"],
            "Cmd": ["gitea", "web"],
            "Volumes": {"/data": {}},
            "ExposedPorts": {"22/tcp": {}, "3000/tcp": {}},
        },
    ),
    "nginx:1": (
        NGINX,
        {
            "Env": [images.PATH],
            "Cmd": ["nginx", "-g", "daemon off;"],
            "ExposedPorts": {"80/tcp": {}},
            "StopSignal": "SIGQUIT",
        },
    ),
}

if __name__ == "__main__":
    base = images.layer(images.BASE)
    for name, (recipe, settings) in IMAGES.items():
        images.push(name, [base, images.layer(recipe)], settings)
