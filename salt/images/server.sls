{#- The registry's passwords carry no permissions, so two instances share the storage: `pull` is read-only. -#}
{% from 'rpiomega/map.jinja' import omega with context %}
{% set images = omega.images %}

images.package:
  pkg.installed:
    - pkgs: [docker-registry, apache2-utils]
    - install_recommends: False

{% if not omega.cache.images or omega.cache.image %}
{#- The package starts an instance of its own, which only the state `registry` uses. #}
images.package.service:
  service.dead:
    - name: docker-registry
    - enable: False
    - onchanges:
      - pkg: images.package
{% endif %}

images.folder:
  file.directory:
    - name: {{ images.config }}
    - group: docker-registry
    - mode: '0750'
    - require:
      - pkg: images.package

{% for name in ['cert', 'key'] %}
images.{{ name }}:
  file.managed:
    - name: {{ images.config }}/{{ name }}.pem
    - contents_pillar: rpiomega_secrets:images:{{ name }}
    - show_changes: False
    - group: docker-registry
    - mode: '0640'
    - require:
      - file: images.folder
{% endfor %}

images.unit:
  file.managed:
    - name: {{ images.unit }}
    - source: salt://images/files/registry.service
    - template: jinja
    - context: {config: {{ images.config }}, storage: {{ images.storage }}}

{% for access, port in images.ports.items() %}
images.{{ access }}.password:
  file.managed:
    - name: {{ images.config }}/{{ access }}.password
    - contents_pillar: rpiomega_secrets:images:passwords:{{ access }}
    - show_changes: False
    - group: docker-registry
    - mode: '0640'
    - require:
      - file: images.folder

images.{{ access }}.config:
  file.serialize:
    - name: {{ images.config }}/{{ access }}.yml
    - serializer: yaml
    - mode: '0644'
    - dataset:
        version: '0.1'
        log:
          level: warn
          accesslog: {disabled: true}
        storage:
          filesystem: {rootdirectory: {{ images.storage }}}
          maintenance:
            readonly: {enabled: {{ access == 'pull' }}}
        auth:
          htpasswd: {realm: rpiomega, path: /run/rpiomega-registry-{{ access }}/htpasswd}
        http:
          addr: ':{{ port }}'
          tls: {certificate: {{ images.config }}/cert.pem, key: {{ images.config }}/key.pem}
    - require:
      - file: images.folder

images.{{ access }}.service:
  service.running:
    - name: rpiomega-registry@{{ access }}
    - enable: True
    - watch:
      - file: images.cert
      - file: images.key
      - file: images.unit
      - file: images.{{ access }}.password
      - file: images.{{ access }}.config
{% endfor %}
