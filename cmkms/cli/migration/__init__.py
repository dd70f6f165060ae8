"""Migration support: the file formats of tmkms, Horcrux, cosmos/kms, the Go CometKMS and CometBFT nodes.

This package never modifies the files that it reads. Individual key and state files are parsed by `keys/file.py` and
`keys/state_file.py`.
"""
