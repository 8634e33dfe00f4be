from google.protobuf import json_format, struct_pb2, timestamp_pb2


def run(_):
    order = json_format.ParseDict({"items": ["Gebäck", 2.5, None]}, struct_pb2.Struct())
    encoded = order.SerializeToString()
    due = timestamp_pb2.Timestamp()
    due.FromJsonString("2030-07-01T02:00:00.5+02:00")
    return [encoded.hex(), json_format.MessageToJson(struct_pb2.Struct.FromString(encoded)), due.ToNanoseconds()]
