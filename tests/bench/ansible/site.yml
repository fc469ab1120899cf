# The Ansible side of `make bench`: blank nodes become a swarm with Consul and the b2 command.
# docs/explanation/benchmarks.md lists what rpiomega does in addition.
- name: Set up the cluster
  hosts: all
  become: true
  gather_subset: [min]
  vars_files:
    - ../../../salt/rpiomega/defaults.yaml  # the formula's package lists and paths
  vars:
    first_manager: "{{ groups.managers[0] }}"
    is_manager: "{{ 'managers' in group_names }}"
    consul_config:
      node_name: "{{ inventory_hostname }}"
      data_dir: /consul/data
      bind_addr: "{{ ansible_host }}"
      server: "{{ is_manager }}"
      bootstrap_expect: "{{ groups.managers | length if is_manager else 0 }}"
      retry_join: "{{ groups.managers | map('extract', hostvars, 'ansible_host') }}"
      retry_interval: 5s
      disable_update_check: true

  tasks:
    - name: Set the hostname
      ansible.builtin.hostname:
        name: "{{ inventory_hostname }}"
        use: systemd

    - name: Resolve the hostname locally
      ansible.builtin.lineinfile:
        path: /etc/hosts
        regexp: ^127\.0\.1\.1\s
        line: 127.0.1.1 {{ inventory_hostname }}

    - name: Use the package cache
      ansible.builtin.copy:
        dest: /etc/apt/apt.conf.d/80proxy
        content: |
          Acquire::http::Proxy "{{ site.sources.apt_proxy }}";
        mode: "0644"

    - name: Download the key of Docker's repository
      ansible.builtin.get_url:
        url: "{{ site.docker.repository.key_url }}"
        dest: /etc/apt/keyrings/docker.asc
        mode: "0644"

    - name: Add Docker's repository
      ansible.builtin.copy:
        dest: /etc/apt/sources.list.d/docker.sources
        content: |
          Types: deb
          URIs: {{ site.docker.repository.uri }}/debian
          Suites: {{ ansible_facts.distribution_release }}
          Components: stable
          Signed-By: /etc/apt/keyrings/docker.asc
        mode: "0644"
      register: repository

    - name: Install Docker and the development packages
      ansible.builtin.apt:
        name: "{{ docker.packages.vendor + packages.development + ['python3-docker'] }}"
        install_recommends: false
        update_cache: "{{ repository is changed }}"

    - name: Configure Docker
      ansible.builtin.copy:
        dest: /etc/docker/daemon.json
        content: "{{ docker.log_defaults | to_nice_json }}"
        mode: "0644"
      notify: Restart Docker

    - name: Apply Docker's configuration
      ansible.builtin.meta: flush_handlers

    - name: Start Docker
      ansible.builtin.systemd_service:
        name: docker
        state: started
        enabled: true

    - name: Allow the administrator to use Docker
      ansible.builtin.user:
        name: "{{ ansible_user }}"
        groups: docker
        append: true

    - name: Copy the lock file of b2
      ansible.builtin.copy:
        src: ../../../salt/rpiomega/locks/b2.txt
        dest: /opt/b2.txt
        mode: "0644"

    - name: Install b2 in a virtual environment
      ansible.builtin.pip:
        requirements: /opt/b2.txt
        virtualenv: "{{ b2.venv }}"
        virtualenv_command: python3 -m venv
      environment:
        PIP_INDEX_URL: "{{ site.sources.pip_index }}"
        PIP_TRUSTED_HOST: "{{ site.sources.pip_index | urlsplit('hostname') }}"

    - name: Link b2 into the PATH
      ansible.builtin.file:
        path: /usr/local/bin/b2
        src: "{{ b2.venv }}/bin/b2"
        state: link

    - name: Upload Consul's image
      ansible.builtin.copy:
        src: "{{ consul_archive }}"
        dest: /var/tmp/consul.tar.gz
        mode: "0644"

    - name: Load Consul's image
      community.docker.docker_image:
        name: "{{ site.consul.image }}"
        source: load
        load_path: /var/tmp/consul.tar.gz

    - name: Configure Consul
      ansible.builtin.copy:
        dest: /etc/consul.json
        content: "{{ consul_config | to_nice_json }}"
        mode: "0644"
      register: consul_file

    - name: Run Consul
      community.docker.docker_container:
        name: consul
        image: "{{ site.consul.image }}"
        entrypoint: [consul]
        command: [agent, -config-file=/etc/consul.json]
        network_mode: host
        volumes: [/etc/consul.json:/etc/consul.json:ro, consul:/consul/data]
        restart_policy: always
        restart: "{{ consul_file is changed }}"

    - name: Initialise the swarm
      community.docker.docker_swarm:
        advertise_addr: "{{ ansible_host }}"
      when: inventory_hostname == first_manager
      register: swarm

    - name: Join the swarm
      community.docker.docker_swarm:
        state: join
        advertise_addr: "{{ ansible_host }}"
        remote_addrs: ["{{ hostvars[first_manager].ansible_host }}"]
        join_token: "{{ hostvars[first_manager].swarm.swarm_facts.JoinTokens['Manager' if is_manager else 'Worker'] }}"
      when: inventory_hostname != first_manager

    - name: Wait for Consul's leader
      ansible.builtin.uri:
        url: http://127.0.0.1:8500/v1/status/leader
      register: leader
      until: leader.json | default('') | length > 0
      retries: 120
      delay: 1

  handlers:
    - name: Restart Docker
      ansible.builtin.systemd_service:
        name: docker
        state: restarted
