- name: Deploy cmkms
  # Every step relies on the previous one having succeeded on all hosts.
  any_errors_fatal: true
  block:
    - name: Validate the inventory
      ansible.builtin.import_tasks: validate.yaml

    - name: Inspect the hosts
      ansible.builtin.import_tasks: inspect.yaml

    - name: Protect the keys
      ansible.builtin.import_tasks: key_safety.yaml
      when: _cmkms_is_new_cluster and _cmkms_is_replica

    - name: Protect the nodes
      ansible.builtin.import_tasks: node_safety.yaml

    - name: Report what a real run would start from
      ansible.builtin.debug:
        msg: >-
          cmkms {{ _cmkms_host.installed or 'is not' }} {{ 'is ' if _cmkms_host.installed else '' }}installed,
          and the archive contains {{ _cmkms_version }}.
          {{ 'A new cluster would be created.' if _cmkms_is_new_cluster else 'The cluster exists.' }}
      changed_when: _cmkms_is_new_cluster or _cmkms_host.installed != _cmkms_version
      when: ansible_check_mode

    - name: Apply the changes
      ansible.builtin.include_tasks: apply.yaml
      when: not ansible_check_mode
