"""What has to work on Windows. scripts/test_windows.sh runs these tests under Wine."""
