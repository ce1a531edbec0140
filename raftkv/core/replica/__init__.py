"""One member without threads or network: it joins the algorithm, the storage and the state machine."""
