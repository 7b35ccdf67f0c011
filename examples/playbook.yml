---
# Installs an encrypted cluster and the service `web` on the inventory group `ringrift`.
# docs/automation.md describes the variables, and how to rebuild and replace machines.

- name: Install the nodes
  hosts: ringrift
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    # The lines of the key file, without comments.
    ringrift_keys: >-
      {{ (ringrift_gossip_key | default('', true) | string).splitlines()
         | map('regex_replace', '#.*') | map('trim') | select | list }}
  tasks:
    - name: Require a well-formed gossip key
      ansible.builtin.assert:
        that:
          - ringrift_keys | length > 0
          - ringrift_keys | reject('match', '[0-9a-fA-F]{64}$') | list | length == 0
        fail_msg: >-
          ringrift_gossip_key is missing or malformed. Apart from comments, each of its lines must be
          a key of 64 hexadecimal digits, as `ringrift-p2p keygen` prints it.
        quiet: true

    - name: Look for a running cluster
      ansible.builtin.uri:
        url: http://127.0.0.1:8770/voters
        use_proxy: false
        status_code: [200, -1] # -1: no node is running on this machine.
      register: ringrift_node
      check_mode: false

    # The voters come from the running cluster and not from the inventory, because new machines
    # that list only each other as voters could bootstrap a second cluster.
    - name: Determine the voters, and check the key
      run_once: true # noqa: run-once[task]
      vars:
        cluster: >-
          {{ ansible_play_hosts | map('extract', hostvars, 'ringrift_node')
             | selectattr('status', 'eq', 200) | map(attribute='json')
             | selectattr('leader_id') | first | default({}) }}
      block:
        - name: Require a running cluster, or permission to create one
          ansible.builtin.assert:
            that: cluster.voters is defined or ringrift_new_cluster | default(false) | bool
            fail_msg: >-
              None of these machines knows a leader. Include the cluster's running machines, or
              pass `-e ringrift_new_cluster=true` if there is no cluster yet.
            quiet: true

        - name: Keep the current voters, or choose the first three machines
          ansible.builtin.set_fact:
            ringrift_voters: >-
              {{ cluster.voters | map(attribute='node_id') | list
                 if cluster.voters is defined else groups.ringrift[:3] }}

        - name: Require every voter to be in the inventory
          ansible.builtin.assert:
            that: ringrift_voters is subset(groups.ringrift)
            fail_msg: >-
              Keep {{ ringrift_voters | difference(groups.ringrift) | join(', ') }} in the
              inventory: a voter must be replaced before it is removed.
            quiet: true

        # After `rollout key`, an outdated vault would let an expelled machine back in.
        - name: Compare the vault's keys with the leader's
          ansible.builtin.command:
            cmd: grep -qiEf - /etc/ringrift/keys
            stdin: "{{ ringrift_keys | map('regex_replace', '^', '^[[:blank:]]*') | join('\n') }}"
          delegate_to: "{{ cluster.leader_id | default(inventory_hostname) }}"
          when: cluster.voters is defined and not ringrift_replace_key | default(false) | bool
          register: ringrift_key_match
          changed_when: false
          failed_when: false
          check_mode: false
          no_log: true

        - name: Require the leader to have one of the vault's keys
          ansible.builtin.assert:
            that: ringrift_key_match is skipped or ringrift_key_match.rc == 0
            fail_msg: >-
              The leader has none of the keys in ringrift_gossip_key. If the key has been rotated,
              put the new one in the vault. To replace the cluster's key anyway, pass
              `-e ringrift_replace_key=true`.
            quiet: true

    # `setup` installs it in /usr/local/bin, and restarts the node if it is a different build.
    - name: Upload the binary
      ansible.builtin.copy:
        src: "{{ ringrift_binary | default('~/.cargo/bin/ringrift-p2p') }}"
        dest: /opt/ringrift-p2p
        mode: "0755"

    - name: Create the node's user
      ansible.builtin.user:
        name: ringrift-p2p
        system: true
        home: /
        create_home: false
        shell: /usr/sbin/nologin

    - name: Create the configuration directory
      ansible.builtin.file:
        path: /etc/ringrift
        state: directory
        mode: "0755"

    # After `setup --user`, the node must be able to read its key as that user.
    - name: Find the service's user
      ansible.builtin.systemd:
        name: ringrift-p2p
      register: ringrift_unit

    - name: Write the gossip key
      ansible.builtin.copy:
        content: "{{ ringrift_gossip_key | trim }}\n"
        dest: /etc/ringrift/keys
        owner: "{{ ringrift_unit.status.User | default('ringrift-p2p', true) }}"
        mode: "0600"
      no_log: true
      notify: Reload the gossip key

    - name: Write the configuration
      ansible.builtin.copy:
        content: |
          # Managed by Ansible.
          voters: {{ ringrift_voters | sort | to_json }}
          hosts:
          {% for name in groups.ringrift | sort %}
            "{{ name }}":
              address: "{{ hostvars[name].ringrift_address | default(hostvars[name].ansible_host) | default(name) }}"
          {% endfor %}
          election: {failback: false}
          gossip: {key_file: /etc/ringrift/keys}
          http: {readers: [private], admin_group: ringrift-admin}
        dest: /etc/ringrift/distributed_hosts.yaml
        mode: "0644"
        validate: /opt/ringrift-p2p check --config %s
      register: ringrift_config

    # These start together, because a new cluster needs all its voters.
    - name: Start the nodes that are not running
      ansible.builtin.command: /opt/ringrift-p2p setup --node {{ inventory_hostname }}
      when: ringrift_node.status != 200
      changed_when: true

    - name: Replace old voters
      ansible.builtin.command: /opt/ringrift-p2p setup --replace {{ ringrift_replaces }}
      when: ringrift_replaces is defined and ringrift_replaces in ringrift_voters
      changed_when: true
      throttle: 1

  handlers:
    - name: Reload the gossip key
      ansible.builtin.command: /opt/ringrift-p2p reload-keys
      when: ringrift_node.status == 200
      changed_when: true

- name: Apply changes to one machine at a time
  hosts: ringrift
  become: true
  gather_facts: false
  serial: 1
  tasks:
    - name: Wait until the cluster can spare a voter
      ansible.builtin.command: /opt/ringrift-p2p voters --json
      register: ringrift_quorum
      until: ringrift_quorum.rc == 0 and (ringrift_quorum.stdout | from_json).quorum_tolerance > 0
      retries: 30
      delay: 2
      changed_when: false
      check_mode: false

    - name: Upgrade the node
      ansible.builtin.command: /opt/ringrift-p2p setup
      register: ringrift_setup
      changed_when: "'Already up to date' not in ringrift_setup.stdout"

    # Unlike a handler, this also finds the changes of an earlier run that was interrupted.
    - name: Ask the node whether its configuration has changed
      ansible.builtin.command: /opt/ringrift-p2p status --json
      register: ringrift_status
      changed_when: false
      check_mode: false

    - name: Apply the configuration
      when: >-
        (ringrift_config is changed and ringrift_node.status == 200)
        or 'file_changed' in (ringrift_status.stdout | from_json).problems | map(attribute='code')
      block:
        - name: Restart the node
          ansible.builtin.systemd:
            name: ringrift-p2p
            state: restarted

        - name: Wait until the node has rejoined
          ansible.builtin.command: /opt/ringrift-p2p setup
          changed_when: false

    - name: Install the service
      ansible.builtin.command:
        cmd: /opt/ringrift-p2p lock web --health http://localhost/ --install
        chdir: /
      register: ringrift_lock
      changed_when: "'already up to date' not in ringrift_lock.stdout"
