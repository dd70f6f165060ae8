- name: Query the nodes and the sentries
  check_mode: false
  no_log: true  # an RPC URL may hold credentials
  module_defaults:
    # Like cmkms, use no proxy and follow no redirect.
    ansible.builtin.uri:
      use_proxy: false
      use_netrc: false
      follow_redirects: none
      return_content: true
      timeout: 5
  block:
    - name: Read each node's height
      ansible.builtin.uri:
        url: "{{ (_cmkms_relay.node_rpc | cmkms_status_request).url }}"
        headers: "{{ (_cmkms_relay.node_rpc | cmkms_status_request).headers }}"
      register: _cmkms_node_response
      failed_when: false  # the node need not be running
      when: _cmkms_is_node and _cmkms_relay.node_rpc != 'none'

    - name: Query the sentries from every replica
      ansible.builtin.uri:
        url: "{{ item.url }}"
        headers: "{{ item.headers }}"
      loop: "{{ _cmkms_replica.settings.rpc | default([]) | map('cmkms_status_request') | list if _cmkms_is_replica else [] }}"
      register: _cmkms_sentry_responses
      failed_when: false  # the next task reads the outcome

    - name: Evaluate the responses
      ansible.builtin.set_fact:
        _cmkms_sentry_problems: >-
          {{ _cmkms_sentry_responses.results
             | cmkms_sentry_problems(_cmkms_nodes | map('extract', hostvars, '_cmkms_node_response') | list, cmkms_chain_id | string) }}

# A sentry that is down must not hold up the recovery of a validator, so health.yaml reports it afterward.
- name: Record the sentries' problems
  ansible.builtin.set_fact:
    _cmkms_obstacles: "{{ _cmkms_obstacles + _cmkms_sentry_problems | map('regex_replace', '^', inventory_hostname ~ ': ') | list }}"
  vars:
    _cmkms_needs_sentry: "{{ _cmkms_upgraded_replicas != [] if _cmkms_has_signed else not _cmkms_is_new_key }}"
  when: _cmkms_needs_sentry
