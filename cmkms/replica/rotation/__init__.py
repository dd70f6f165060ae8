"""Key rotation: create a validator's next key, keep the replicas' keys in step, and retire the old key."""
