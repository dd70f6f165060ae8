- name: Unpack the release
  ansible.builtin.import_tasks: unpack.yaml
  when: _cmkms_relay_installation.stdout is undefined

# Hosts that already have a home are upgraded later, one at a time.
- name: Install cmkms on new hosts
  ansible.builtin.command: "{{ _cmkms_release }}/install.sh {{ '' if _cmkms_is_replica else '/opt/cmkms' }}"
  changed_when: true
  when:
    - _cmkms_is_replica or _cmkms_is_new_cluster
    - not _cmkms_host.runs or (_cmkms_host.home if _cmkms_is_replica else _cmkms_host.relay_home) == 'empty'

- name: Create the relay's home directory
  ansible.builtin.file:
    path: "{{ _cmkms_relay_home }}"
    state: directory
    owner: "{{ cmkms_node_user }}"
    mode: "0700"
  when: _cmkms_is_new_cluster and _cmkms_is_node and _cmkms_host.relay_home == 'empty'
