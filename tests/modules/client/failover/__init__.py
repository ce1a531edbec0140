"""How clients leave a member that has failed, and stay with one that is only slow."""
