- name: Show the steps that connect a new node
  ansible.builtin.debug:
    msg: "{{ _cmkms_node_steps }}"
  run_once: true
  when: _cmkms_node_steps != []
