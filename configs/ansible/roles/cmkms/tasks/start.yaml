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
