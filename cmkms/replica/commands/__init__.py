"""The handlers of the control requests that operators send to a running replica."""
