apiVersion: v2
name: raftkv
description: A raftkv cluster with TLS, authentication and backups, for certificates from your own CA
type: application
version: 2.0.0
appVersion: 2.0.0
