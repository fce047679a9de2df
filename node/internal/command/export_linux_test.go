package command

var HasUnreadOutput = hasUnreadOutput
