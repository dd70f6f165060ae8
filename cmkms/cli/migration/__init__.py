"""Migration support: the file formats of tmkms, Horcrux, cosmos/kms, the Go CometKMS and CometBFT nodes.

Only `old_signer.py` and `hand_back.py` modify another signer's files. Individual key and state files are parsed by
`keys/file.py` and `keys/state_file.py`.
"""
