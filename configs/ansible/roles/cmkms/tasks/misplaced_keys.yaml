# Any other task may print a variable, in a message or in an error, so this one runs first and prints only names. It skips
# values that are still undefined, and runs again once the facts that they may refer to have been gathered.
- name: Check that no variable holds a key
  ansible.builtin.assert:
    that: _cmkms_holders is falsy
    fail_msg: >-
      The value of {{ _cmkms_holders }} looks like a private key, so it is not shown. No variable takes the key itself. Put it in
      a file, encrypted with `ansible-vault encrypt` if you wish, and set cmkms_key_file to the path of that file.
    quiet: true
  vars:
    _cmkms_holders: >-
      {% for name in _cmkms_known if lookup('ansible.builtin.vars', name, default='') | cmkms_holds_key | default(false) -%}
      {{ name }}{{ '' if loop.last else ' and ' }}
      {%- endfor %}
