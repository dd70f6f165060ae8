"""What a replica exchanges with its peers: status, signatures, rollback detection and leader placement."""
