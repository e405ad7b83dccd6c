module example.org/router

go 1.24

require (
	github.com/BurntSushi/toml v1.5.0
	google.golang.org/grpc v1.76.0
	google.golang.org/protobuf v1.36.10
)
