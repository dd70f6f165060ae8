# Deploy or upgrade a cmkms cluster: ansible-playbook -i inventory.yaml cmkms.yaml (see README.md).

# Ansible skips a play that matches no hosts and reports success, so this check needs a play of its own.
- name: Check that the inventory has replicas
  hosts: localhost
  become: false
  gather_facts: false
  tasks:
    - name: Fail if there are no replicas
      ansible.builtin.fail:
        msg: The inventory has no hosts in the cmkms_replicas group. Check the group's name and the file passed to -i.
      when: groups.cmkms_replicas | default([]) == []

- name: Deploy cmkms
  hosts: cmkms_replicas:cmkms_nodes
  become: true
  gather_facts: false
  strategy: linear  # the hosts must move in step, whatever ansible.cfg says
  roles:
    - cmkms
