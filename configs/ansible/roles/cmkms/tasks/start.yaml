- name: Unpack the new home and start its replica
  ansible.builtin.shell:
    chdir: "{{ _cmkms_home }}"
    cmd: |
      set -e
      runuser -u cmkms -- tar --skip-old-files -xf - <{{ _cmkms_staged_home }}
      sync --file-system .
      mv {{ _cmkms_staged_home }} .unpacked-home.tar
      shred --remove .unpacked-home.tar
      {{ _cmkms_release }}/install.sh
  changed_when: true
  when: _cmkms_is_replica and (_cmkms_is_new_cluster or _cmkms_host.home in ['staged', 'unpacking'])

- name: Query the replicas
  ansible.builtin.import_tasks: query.yaml
  vars:
    _cmkms_running: "{{ _cmkms_replicas }}"

- name: Install the relays
  ansible.builtin.import_tasks: new_relay.yaml
  when: _cmkms_needs_relay

- name: Stop if the homes predate a relay
  ansible.builtin.fail:
    msg: A node was added after an interrupted run had generated the homes. Run the playbook again to connect it.
  run_once: true
  when: not _cmkms_is_new_cluster and 'empty' in _cmkms_relay_homes_found
