- name: Look for the validator's key on the nodes that join a cluster in service
  cmkms_key_copies:
    user: "{{ cmkms_node_user }}"
    chain_id: "{{ cmkms_chain_id | string }}"
    addresses: "{{ ([_cmkms_chain.address] + _cmkms_chain['keys'] | map(attribute='address') | list) | select | list }}"
  register: _cmkms_key_copies
  when: _cmkms_has_signed and inventory_hostname in _cmkms_node_changes.joining | map(attribute='name')

- name: Check that the relays would not disturb the old signer, and that no new node has the key
  ansible.builtin.set_fact:
    _cmkms_obstacles: "{{ _cmkms_obstacles + _cmkms_old_signer_problems + (_cmkms_copies or '').splitlines() }}"
  vars:
    _cmkms_copies: |-
      {% for file in _cmkms_key_copies.files | default([]) %}
      {{ file }} on {{ inventory_hostname }} is the validator's key, with which the node could double-sign. Stop the node, and move that file offline. The node will generate a dummy key.
      {% endfor %}

# These nodes need not be in the inventory, so the playbook cannot tell whether another signer serves them.
- name: Warn that the replicas will dial a node directly
  when: _cmkms_is_new_cluster and _cmkms_direct != []
  run_once: true
  vars:
    _cmkms_direct: "{{ _cmkms_cluster_settings.validator_addr | default([]) }}"
  block:
    - name: Show the warning about the node's current signer
      ansible.builtin.debug:
        msg: >-
          WARNING: The replicas will dial {{ _cmkms_direct | join(', ') }} as soon as they start. If another signer serves a
          node there, they can displace it when the node restarts, and the validator misses blocks until the cutover. Stop
          that signer first, or list the node in cmkms_nodes instead of passing --validator-addr. For the same reason, the
          playbook does not test whether the replicas can reach it.

    # A prompt would block an unattended run that has a terminal.
    - name: Give the operator time to abort
      ansible.builtin.pause:
        seconds: 10
      when: not ansible_check_mode
