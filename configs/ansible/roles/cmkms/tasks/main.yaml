- name: Deploy cmkms
  # Every step relies on the previous one having succeeded on all hosts. Do not add `always` or `rescue`, with which
  # ansible-core 2.14 lets the other hosts carry on after a failure.
  any_errors_fatal: true
  block:
    - name: Validate the inventory
      ansible.builtin.import_tasks: validate.yaml

    - name: Read the variables
      ansible.builtin.import_tasks: variables.yaml

    - name: End a network test that an interrupted run left behind
      cmkms_stand_in:
        name: "{{ _cmkms_stand_in }}"

    - name: Inspect the hosts
      ansible.builtin.import_tasks: inspect.yaml

    - name: Check the variables and the hosts
      ansible.builtin.import_tasks: host_checks.yaml

    # The remaining checks need a working program.
    - name: Repair the installations that no longer run
      ansible.builtin.include_tasks: repair.yaml
      when: _cmkms_broken != [] and not ansible_check_mode

    - name: Check the services, the key and the network
      ansible.builtin.include_tasks: cluster_checks.yaml
      when: _cmkms_broken == [] or not ansible_check_mode

    # The remaining replicas may be enough to sign, so a new node does not wait for one that has lost its home.
    - name: Connect the new nodes to a running cluster, and drop the retired ones
      ansible.builtin.include_tasks: connect.yaml
      when:
        - _cmkms_keys.stdout is defined
        - _cmkms_all_problems == []
        - _cmkms_node_changes.joining != [] or _cmkms_node_changes.edits != {}

    - name: Check the sentries and the settings
      ansible.builtin.include_tasks: review.yaml
      when: _cmkms_broken == [] or not ansible_check_mode

    - name: Apply or preview the changes
      ansible.builtin.include_tasks: "{{ 'preview.yaml' if ansible_check_mode else 'apply.yaml' }}"

    - name: Repeat the warnings where they will be seen
      ansible.builtin.import_tasks: warnings.yaml
