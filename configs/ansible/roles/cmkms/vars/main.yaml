# Without pipelining, Ansible would write each task's input, including the keys, to temporary files.
# tasks/key_safety.yaml verifies that it is in effect.
ansible_pipelining: true
ansible_ssh_pipelining: true

_cmkms_known: "{{ lookup('ansible.builtin.file', role_path ~ '/defaults/main.yaml') | from_yaml | select('match', 'cmkms_') | list }}"
_cmkms_replicas: "{{ groups.cmkms_replicas | default([]) }}"
_cmkms_nodes: "{{ groups.cmkms_nodes | default([]) }}"
_cmkms_is_replica: "{{ inventory_hostname in _cmkms_replicas }}"
_cmkms_is_node: "{{ inventory_hostname in _cmkms_nodes }}"
_cmkms_key_path: "{{ [inventory_dir, cmkms_key_file | default('', true) | string | expanduser] | path_join }}"
_cmkms_archive_path: "{{ [inventory_dir, cmkms_archive | string | expanduser] | path_join }}"
_cmkms_init_options: "{{ cmkms_init_options.split() if cmkms_init_options is string else cmkms_init_options }}"
_cmkms_relay_options: "{{ cmkms_relay_options.split() if cmkms_relay_options is string else cmkms_relay_options }}"

_cmkms_program: /opt/cmkms/bin/cmkms
_cmkms_command: runuser -u cmkms -- {{ _cmkms_program }}
_cmkms_home: /var/lib/cmkms
_cmkms_relay_home: /var/lib/cmkms-relay
_cmkms_staged_home: "{{ _cmkms_home }}/.new-home.tar"
_cmkms_release: /usr/local/src/cmkms-{{ _cmkms_version }}

# Derived from the facts that inspect.yaml collects.
_cmkms_replica_facts: "{{ _cmkms_replicas | map('extract', hostvars, '_cmkms_host') | list }}"
_cmkms_node_facts: "{{ _cmkms_nodes | map('extract', hostvars, '_cmkms_host') | list | cmkms_with_relays(_cmkms_chain) }}"
_cmkms_relay: "{{ _cmkms_node_facts | selectattr('name', 'eq', inventory_hostname) | first }}"
_cmkms_is_new_cluster: "{{ _cmkms_replica_facts | rejectattr('home', 'in', ['empty', 'staged']) | list == [] }}"

# Derived from the running replicas, which query.yaml queries. _cmkms_chain is empty until one has responded.
_cmkms_identities: >-
  {{ _cmkms_replicas | map('extract', hostvars, '_cmkms_identity') | selectattr('stdout', 'defined')
     | map(attribute='stdout') | map('from_json') | list }}
_cmkms_chain: >-
  {{ (_cmkms_status.stdout | default('{}', true) | from_json).chains | default([])
     | selectattr('chain_id', 'eq', cmkms_chain_id | string) | first | default({}) }}
_cmkms_key: "{{ [_cmkms_keys.stdout | from_json] | flatten | selectattr('state', 'eq', 'signing') | first }}"
