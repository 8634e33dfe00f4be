import boto3


def run(url):
    credentials = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    s3 = boto3.client("s3", endpoint_url=url, region_name="eu-central-1", **credentials)
    results = [
        s3.put_object(Bucket="invoices", Key="2030/7.txt", Body="Grüße".encode())["ETag"],
        s3.get_object(Bucket="invoices", Key="2030/7.txt")["Body"].read().decode(),
        s3.list_objects_v2(Bucket="invoices")["Contents"],
    ]
    try:
        s3.get_object(Bucket="invoices", Key="missing")
    except s3.exceptions.NoSuchKey as error:
        return [*results, str(error)]
