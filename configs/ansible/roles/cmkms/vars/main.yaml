# Without pipelining, Ansible would write each task's input, including the keys, to temporary files.
# tasks/key_safety.yaml verifies that it is in effect.
ansible_pipelining: true
ansible_ssh_pipelining: true

_cmkms_known: "{{ lookup('ansible.builtin.file', role_path ~ '/defaults/main.yaml') | from_yaml | select('match', 'cmkms_') | list }}"
_cmkms_replicas: "{{ groups.cmkms_replicas | default([]) }}"
_cmkms_listed_nodes: "{{ groups.cmkms_nodes | default([]) }}"
_cmkms_nodes: "{{ _cmkms_listed_nodes | select('in', ansible_play_hosts) | list }}"
_cmkms_is_replica: "{{ inventory_hostname in _cmkms_replicas }}"
_cmkms_is_node: "{{ inventory_hostname in _cmkms_nodes }}"
_cmkms_key_path: "{{ [inventory_dir, cmkms_key_file | default('', true) | string | expanduser] | path_join }}"
_cmkms_archive_path: "{{ [inventory_dir, cmkms_archive | string | expanduser] | path_join }}"

_cmkms_program: /opt/cmkms/bin/cmkms
_cmkms_command: runuser -u cmkms -- {{ _cmkms_program }}
_cmkms_home: /var/lib/cmkms
_cmkms_relay_home: /var/lib/cmkms-relay
_cmkms_staged_home: "{{ _cmkms_home }}/.new-home.tar"
_cmkms_stand_in: cmkms-network-test-{{ inventory_hostname | checksum }}
_cmkms_release: /usr/local/src/cmkms-{{ _cmkms_version }}

# Derived from the facts that inspect.yaml collects.
_cmkms_hosts: "{{ ansible_play_hosts | map('extract', hostvars, '_cmkms_host') | list }}"
_cmkms_replica_facts: "{{ _cmkms_replicas | map('extract', hostvars, '_cmkms_host') | list | cmkms_with_settings }}"
_cmkms_node_facts: "{{ _cmkms_nodes | map('extract', hostvars, '_cmkms_host') | map('cmkms_with_relay') | list }}"
_cmkms_relay: "{{ _cmkms_node_facts | selectattr('name', 'eq', inventory_hostname) | first }}"
_cmkms_replica: "{{ _cmkms_replica_facts | selectattr('name', 'eq', inventory_hostname) | first }}"
_cmkms_first_running: "{{ _cmkms_replica_facts | selectattr('saved') | map(attribute='name') | first | default(_cmkms_replicas[0]) }}"
_cmkms_needs_relay: "{{ _cmkms_is_node and _cmkms_host.relay_home != 'complete' }}"
_cmkms_cluster_settings: "{{ hostvars[_cmkms_replicas[0]]._cmkms_host.cluster_settings }}"
_cmkms_wants_shares: "{{ cmkms_shares | bool or 'shares' in _cmkms_cluster_settings }}"
_cmkms_homes_found: "{{ _cmkms_replicas | map('extract', hostvars, ['_cmkms_host', 'home']) | list }}"
_cmkms_relay_homes_found: "{{ _cmkms_nodes | map('extract', hostvars, ['_cmkms_host', 'relay_home']) | list }}"
_cmkms_is_new_cluster: "{{ _cmkms_homes_found | difference(['empty', 'staged']) == [] }}"
_cmkms_is_unfinished: "{{ _cmkms_is_new_cluster or _cmkms_homes_found | intersect(['staged', 'unpacking']) != [] }}"
_cmkms_missing_states: [empty, incomplete, joining]
_cmkms_is_home_missing: >-
  {{ 'complete' in _cmkms_relay_homes_found if _cmkms_is_new_cluster
     else _cmkms_homes_found | intersect(_cmkms_missing_states) != [] }}
_cmkms_broken: "{{ _cmkms_hosts | selectattr('has_home') | rejectattr('runs') | map(attribute='name') | list }}"
_cmkms_outdated_replicas: "{{ _cmkms_replica_facts | rejectattr('replica', 'in', ['', _cmkms_version]) | map(attribute='name') | list }}"
# A new host gets the archive's release, so it needs an invitation from a member that runs the same one.
_cmkms_inviter: >-
  {{ _cmkms_replica_facts | selectattr('saved') | selectattr('replica', 'eq', _cmkms_version) | map(attribute='name') | first | default('') }}
_cmkms_lacks_inviter: "{{ _cmkms_is_home_missing and _cmkms_outdated_replicas != [] and _cmkms_inviter == '' }}"
_cmkms_all_problems: >-
  {{ (_cmkms_listed_nodes | difference(ansible_play_hosts) | map('regex_replace', '^(.+)$', _cmkms_absence) | list
      + ansible_play_hosts | map('extract', hostvars, '_cmkms_obstacles') | flatten) | unique }}
_cmkms_absence: >-
  The playbook could not inspect \1 (see the error under 'Gather facts'). If that host is lost or retired, remove it from cmkms_nodes.
_cmkms_is_replica_unfit: "{{ _cmkms_replicas | map('extract', hostvars, '_cmkms_obstacles') | select | list != [] }}"
_cmkms_needs_install: "{{ not _cmkms_host.runs or _cmkms_host.installed != _cmkms_version }}"
_cmkms_prerequisites: "{{ _cmkms_host | cmkms_prerequisites if _cmkms_needs_install else {'packages': [], 'problems': []} }}"

# Derived from the running replicas, which query.yaml queries. _cmkms_chain is empty until one has responded.
_cmkms_identities: >-
  {{ _cmkms_replicas | map('extract', hostvars, '_cmkms_identity') | selectattr('stdout', 'defined')
     | map(attribute='stdout') | map('from_json') | list }}
_cmkms_replica_options: "{{ _cmkms_identities | map(attribute='line') | map('regex_replace', '^', '--replica=') | list }}"
_cmkms_is_relay_outdated: >-
  {{ _cmkms_host.relay == '' or (_cmkms_host.relay != _cmkms_version and not _cmkms_postpones_upgrade)
     or _cmkms_host.relay_pins | map('lower') | symmetric_difference(_cmkms_identities | map(attribute='pin')) != [] }}
_cmkms_chain: >-
  {{ (_cmkms_status.stdout | default('{}', true) | from_json).chains | default([])
     | selectattr('chain_id', 'eq', cmkms_chain_id | string) | first | default({}) }}
# A single key is printed on its own, not in a list.
_cmkms_keys_shown: "{{ _cmkms_keys.stdout | from_json }}"
_cmkms_key: "{{ _cmkms_keys_shown if _cmkms_keys_shown is mapping else _cmkms_keys_shown | selectattr('state', 'eq', 'signing') | first }}"
_cmkms_is_in_shares: "{{ _cmkms_key.file is match('none') }}"
_cmkms_share_set: "{{ _cmkms_shares_shown.stdout | default('{}', true) | from_json }}"
_cmkms_is_active: "{{ _cmkms_chain.guard.state | default('unborn') not in ['unborn', 'bound'] }}"
# If no replica has responded, only a relay that is about to be installed is checked.
_cmkms_may_have_old_signer: "{{ _cmkms_is_node and not _cmkms_is_active if _cmkms_chain else _cmkms_needs_relay }}"
_cmkms_old_signer_problems: "{{ _cmkms_relay | cmkms_old_signer_problems if _cmkms_may_have_old_signer else [] }}"
_cmkms_has_signed: "{{ _cmkms_chain.guard.height | default(0) > 0 }}"
# A key that the replicas generate needs no cutover, and its chain may not have started yet.
_cmkms_is_new_key: "{{ (cmkms_key_file is falsy) if _cmkms_is_unfinished else _cmkms_is_active and not _cmkms_has_signed }}"
_cmkms_node_changes: "{{ _cmkms_replica_facts | cmkms_node_changes(_cmkms_node_facts, _cmkms_chain) }}"
_cmkms_awaits_node: "{{ _cmkms_has_signed and _cmkms_node_changes.awaits_node }}"
# An upgrade needs a connected node, and could cost a block during a move.
_cmkms_postpones_upgrade: "{{ _cmkms_has_signed and _cmkms_node_changes.postpones_upgrade }}"
_cmkms_upgraded_replicas: "{{ _cmkms_outdated_replicas if _cmkms_outdated_replicas and not _cmkms_postpones_upgrade else [] }}"
_cmkms_relay_lists: "{{ _cmkms_nodes | map('extract', hostvars, ['_cmkms_host', 'relay_pins']) | select | list }}"
_cmkms_updates_relays_first: >-
  {{ _cmkms_upgraded_replicas != []
     and _cmkms_relay_lists | map('map', 'lower') | reject('superset', _cmkms_identities | map(attribute='pin') | list) | list != [] }}

# Derived from the results of connect.yaml.
_cmkms_edit_results: >-
  {{ dict(_cmkms_replicas | zip(_cmkms_replicas | map('extract', hostvars, '_cmkms_edit'))) if _cmkms_edit is defined else {} }}
_cmkms_node_steps: "{{ _cmkms_node_changes | cmkms_node_steps(cmkms_chain_id | string, _cmkms_first_running, _cmkms_edit_results) }}"

# Derived from `cmkms doctor`, which health.yaml runs.
_cmkms_findings: "{{ _cmkms_doctor.stdout | default('[]', true) | from_json | rejectattr('kind', 'eq', 'good') | list }}"
_cmkms_sentry_findings: >-
  {{ _cmkms_findings | selectattr('about', 'eq', 'rpc') | selectattr('text', 'contains', ' %s ' % cmkms_chain_id) | list }}
