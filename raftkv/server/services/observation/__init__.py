"""What a member knows of applications: their clients, load and holds. All of it is bounded, and only in memory."""
