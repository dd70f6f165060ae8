"""`cmkms kms-server` and `cmkms kms-client`: the commands of the application secrets service."""
