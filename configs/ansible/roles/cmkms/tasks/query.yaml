# Query the replicas in _cmkms_running, whose release may be older than the archive.
- name: Read each replica's fingerprint
  ansible.builtin.command: "{{ _cmkms_command }} identity show --home {{ _cmkms_home }} --output json"
  register: _cmkms_identity
  changed_when: false
  check_mode: false
  when: inventory_hostname in _cmkms_running

- name: Read the cluster's status
  ansible.builtin.command: "{{ _cmkms_command }} status --home {{ _cmkms_home }} --output json"
  delegate_to: "{{ _cmkms_running[0] }}"
  run_once: true
  register: _cmkms_status
  changed_when: false
  check_mode: false

- name: Check that the cluster signs for this chain
  ansible.builtin.assert:
    that: cmkms_chain_id | string in _cmkms_chain_ids
    fail_msg: >-
      These hosts sign for {{ _cmkms_chain_ids | join(', ') }}, but cmkms_chain_id is {{ cmkms_chain_id }}.
      Correct the inventory, or add the chain with `cmkms chain add`.
    quiet: true
  vars:
    _cmkms_chain_ids: "{{ (_cmkms_status.stdout | from_json).chains | map(attribute='chain_id') | list }}"
  run_once: true

- name: Wait for the validator's public key, which the replicas may still be generating
  ansible.builtin.command: "{{ _cmkms_command }} key show --home {{ _cmkms_home }} --output json -- {{ cmkms_chain_id | quote }}"
  delegate_to: "{{ _cmkms_running[0] }}"
  run_once: true
  register: _cmkms_keys
  until: _cmkms_keys is succeeded
  retries: 30
  delay: 2
  changed_when: false
  check_mode: false
  when: _cmkms_running == _cmkms_replicas or _cmkms_is_home_missing

- name: Check that no machine is listed in place of another replica
  ansible.builtin.assert:
    that: _cmkms_repeated == [] or _cmkms_unlisted == []
    fail_msg: "{{ _cmkms_repeated | join(' ') }} No host in the inventory runs {{ _cmkms_unlisted | join(', ') }}."
    quiet: true
  vars:
    _cmkms_repeated: "{{ _cmkms_replica_facts | cmkms_repetitions }}"
    _cmkms_unlisted: >-
      {{ (_cmkms_chain.guard.members or (_cmkms_status.stdout | from_json).peers | default([]) | map(attribute='id') | list)
         | difference(_cmkms_identities | map(attribute='id') | list) }}
  run_once: true
  when: _cmkms_running == _cmkms_replicas

# The relays accept exactly the replicas in the inventory.
- name: Check that the inventory lists the cluster's members
  ansible.builtin.assert:
    that: _cmkms_members | symmetric_difference(_cmkms_listed) == []
    fail_msg: >-
      The cluster's members are {{ _cmkms_members | join(', ') }}, but the inventory lists {{ _cmkms_listed | join(', ') }}.
      Correct the inventory, or change the membership with `cmkms cluster add` or `cmkms cluster remove`.
    quiet: true
  vars:
    _cmkms_listed: "{{ _cmkms_identities | map(attribute='id') | list }}"
    _cmkms_members: "{{ _cmkms_chain.guard.members or _cmkms_listed }}"
  run_once: true
  when: _cmkms_running == _cmkms_replicas
