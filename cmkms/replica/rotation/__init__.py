"""Key rotation: create a validator's next consensus key, distribute it to the replicas and retire the old key."""
