"""Key stores other than local files: Vault KV, Vault Transit, Infisical and PKCS#11 HSMs."""
