package client

var DialFirst = dialFirst
