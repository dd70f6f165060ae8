- name: Read the settings that a new replica needs
  when: _cmkms_running != []
  vars:
    _cmkms_running: "{{ _cmkms_replica_facts | selectattr('replica') | selectattr('home', 'eq', 'complete') | map(attribute='name') | list }}"
  block:
    - name: Query the replicas
      ansible.builtin.import_tasks: query.yaml

    - name: Read the configuration
      ansible.builtin.command: "{{ _cmkms_command }} config show --home {{ _cmkms_home }} --output json"
      delegate_to: "{{ _cmkms_running[0] }}"
      run_once: true
      register: _cmkms_config
      changed_when: false

- name: Show the recovery procedure
  ansible.builtin.debug:
    msg: "{{ lookup('ansible.builtin.template', 'missing_home.j2').splitlines() }}"
  run_once: true

- name: Stop, because a home is missing
  ansible.builtin.fail:
    msg: A home is missing, and no home was changed. Follow the procedure above, then run the playbook again.
  run_once: true
