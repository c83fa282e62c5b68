module keyrum

go 1.26
