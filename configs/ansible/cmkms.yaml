# Deploy or upgrade a cmkms cluster: ansible-playbook -i inventory.yaml cmkms.yaml (see README.md).
- name: Deploy cmkms
  hosts: cmkms_replicas:cmkms_nodes
  become: true
  gather_facts: false
  strategy: linear  # the hosts must move in step, whatever ansible.cfg says
  roles:
    - cmkms
