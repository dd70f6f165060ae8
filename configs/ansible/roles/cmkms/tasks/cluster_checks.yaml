# Starting a service that an operator stopped could bring a second signer online.
- name: Check that the services are running
  ansible.builtin.set_fact:
    _cmkms_obstacles: "{{ _cmkms_obstacles + _cmkms_problems | map('regex_replace', '^', _cmkms_prefix) | list }}"
  vars:
    _cmkms_prefix: "{{ 'cmkms was reinstalled. ' if _cmkms_was_reinstalled else '' }}"
    _cmkms_was_reinstalled: "{{ _cmkms_reinstalled.changed | default(false) }}"
    _cmkms_problems: "{{ _cmkms_checks | rejectattr('ok') | map(attribute='problem') | list }}"
    _cmkms_checks:
      - ok: "{{ not _cmkms_is_replica or _cmkms_host.home != 'complete' or _cmkms_host.replica != '' }}"
        problem: >-
          The replica on {{ inventory_hostname }} is stopped. If no other signer has taken over the key, start it with
          `sudo systemctl enable --now cmkms`. If it does not start, see `journalctl -u cmkms`.
      - ok: "{{ not _cmkms_is_node or _cmkms_host.relay_home != 'complete' or _cmkms_host.relay != '' }}"
        problem: >-
          The relay on {{ inventory_hostname }} is stopped. If the node should use it, start it with
          `sudo {{ _cmkms_release ~ '/install.sh --relay ' ~ _cmkms_host.node_user if _cmkms_was_reinstalled else 'systemctl start cmkms-relay' }}`.
          Otherwise, remove the host from the cmkms_nodes group.
      # A new identity would cut the replicas off from a relay that still works.
      - ok: "{{ not _cmkms_is_node or _cmkms_host.relay_home != 'empty' or _cmkms_host.relay == '' }}"
        problem: >-
          The relay on {{ inventory_hostname }} is running, but its identity is missing from {{ _cmkms_relay_home }}. Restore that
          directory. To get a new relay instead, which interrupts signing, run `sudo systemctl stop cmkms-relay`.

- name: Stop if the replicas cannot be queried
  ansible.builtin.import_tasks: report.yaml
  when: _cmkms_is_replica_unfit

- name: Protect the keys
  ansible.builtin.import_tasks: key_safety.yaml
  when: _cmkms_is_new_cluster and _cmkms_is_replica

- name: Query the running replicas
  ansible.builtin.include_tasks: query.yaml
  vars:
    _cmkms_running: "{{ _cmkms_replica_facts | selectattr('saved') | map(attribute='name') | list }}"
  when: _cmkms_running != []

- name: Protect the nodes
  ansible.builtin.import_tasks: node_safety.yaml

- name: Test the network
  ansible.builtin.import_tasks: network.yaml
