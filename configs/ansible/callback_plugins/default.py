"""Ansible's default output, without the skipped tasks, which would bury the steps that the operator has to follow.

Ansible prefers a plugin next to the playbook to its own of the same name. An ansible.cfg would take effect only in the
working directory, where it would also displace all of the operator's own settings.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

from importlib.machinery import PathFinder
from importlib.util import module_from_spec

from ansible.plugins import callback

DOCUMENTATION = """
name: default
type: stdout
short_description: The default output, without skipped tasks
description: Set display_skipped_hosts to show them.
extends_documentation_fragment:
  - default_callback
  - result_format_callback
options:
  display_skipped_hosts:
    default: false
"""

# This file has taken the original's module name, so an import statement would return this file again.
_spec = PathFinder.find_spec("default", callback.__path__)
_original = module_from_spec(_spec)
_spec.loader.exec_module(_original)


class CallbackModule(_original.CallbackModule):
    """The entry point through which Ansible loads the plugin."""
