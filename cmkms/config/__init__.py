"""A replica's configuration: flags, environment variables, config.toml and the layout of the home directory.

`settings` defines every setting. Unknown keys and malformed values are always errors, and all errors are reported
together.
"""
