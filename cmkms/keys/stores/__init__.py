"""Key stores other than local files. `KEY_STORES` in `config/settings.py` lists them."""
