{#- The registry's passwords carry no permissions, so two instances share the storage: `pull` is read-only. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set registry = omega.registry %}

registry.package:
  pkg.installed:
    - pkgs: [docker-registry, apache2-utils]
    - install_recommends: False

{% if not omega.cache.images or omega.cache.image %}
{#- The package starts an instance of its own, which only the state `image_cache` uses. #}
registry.package.service:
  service.dead:
    - name: docker-registry
    - enable: False
    - onchanges:
      - pkg: registry.package
{% endif %}

registry.folder:
  file.directory:
    - name: {{ registry.config }}
    - group: docker-registry
    - mode: '0750'
    - require:
      - pkg: registry.package

{% for name in ['cert', 'key'] %}
registry.{{ name }}:
  file.managed:
    - name: {{ registry.config }}/{{ name }}.pem
    - contents_pillar: rpiomega_secrets:registry:{{ name }}
    - show_changes: False
    - group: docker-registry
    - mode: '0640'
    - require:
      - file: registry.folder
{% endfor %}

registry.unit:
  file.managed:
    - name: {{ registry.unit }}
    - source: salt://registry/files/registry.service
    - template: jinja
    - context: {config: {{ registry.config }}, storage: {{ registry.storage }}}

{% for access, port in registry.ports.items() %}
registry.{{ access }}.password:
  file.managed:
    - name: {{ registry.config }}/{{ access }}.password
    - contents_pillar: rpiomega_secrets:registry:passwords:{{ access }}
    - show_changes: False
    - group: docker-registry
    - mode: '0640'
    - require:
      - file: registry.folder

registry.{{ access }}.config:
  file.serialize:
    - name: {{ registry.config }}/{{ access }}.yml
    - serializer: yaml
    - mode: '0644'
    - dataset:
        version: '0.1'
        log:
          level: warn
          accesslog: {disabled: true}
        storage:
          filesystem: {rootdirectory: {{ registry.storage }}}
          maintenance:
            readonly: {enabled: {{ access == 'pull' }}}
        auth:
          htpasswd: {realm: rpiomega, path: /run/rpiomega-registry-{{ access }}/htpasswd}
        http:
          addr: ':{{ port }}'
          tls: {certificate: {{ registry.config }}/cert.pem, key: {{ registry.config }}/key.pem}
    - require:
      - file: registry.folder

registry.{{ access }}.service:
  systemd_unit.running:
    - name: rpiomega-registry@{{ access }}
    - enable: True
    - watch:
      - file: registry.cert
      - file: registry.key
      - file: registry.unit
      - file: registry.{{ access }}.password
      - file: registry.{{ access }}.config
{% endfor %}
