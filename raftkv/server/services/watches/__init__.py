"""The service Watch, and the thread that sends changes to the watches."""
