# The replicas dial only the stand-ins. A starting node would take a connection to its own port for its signer.
- name: Listen on the ports that the replicas will dial
  cmkms_stand_in:
    name: "{{ _cmkms_stand_in }}"
    ports: >-
      {{ inventory_hostname | cmkms_ports(_cmkms_replica_facts, [] if _cmkms_old_signer_problems else _cmkms_node_facts, _cmkms_has_signed) }}
  register: _cmkms_listener

- name: Connect from every replica to its peers and the relays
  ansible.builtin.wait_for:
    host: "{{ item.1.dialed.rpartition(':')[0].strip('[]') }}"
    port: "{{ item.1.dialed.rpartition(':')[2] }}"
    search_regex: "{{ item.0.name | checksum }}"  # part of the stand-in's name
    timeout: 5
  loop: "{{ _cmkms_listeners | subelements('result.listening') if _cmkms_is_replica else [] }}"
  loop_control:
    label: "{{ item.1.dialed }}"
  vars:
    _cmkms_listeners: >-
      {{ dict(ansible_play_hosts | zip(ansible_play_hosts | map('extract', hostvars, '_cmkms_listener')))
         | dict2items(key_name='name', value_name='result') }}
  register: _cmkms_probe
  check_mode: false
  failed_when: false  # report.yaml lists all problems together
  when: item.0.name != inventory_hostname or item.1.service == 'relay'

- name: Stop listening
  cmkms_stand_in:
    name: "{{ _cmkms_stand_in }}"
  when: _cmkms_listener.listening != []

- name: Check the connections
  ansible.builtin.set_fact:
    _cmkms_obstacles: "{{ _cmkms_obstacles + _cmkms_problems | map('regex_replace', '^', inventory_hostname ~ ': ') | list }}"
  vars:
    _cmkms_problems: "{{ _cmkms_listener.problems + (_cmkms_unreachable or '').splitlines() }}"
    # wait_for returns a message only if it has failed.
    _cmkms_unreachable: |-
      {% for host, port in _cmkms_probe.results | selectattr('msg', 'defined') | map(attribute='item') %}
      cannot reach the {{ port.service }} on {{ host.name }} at {{ port.dialed }}. Open that port in the firewall, or correct that host's cmkms_address.
      {% endfor %}
