import { GetObjectCommand, ListObjectsV2Command, PutObjectCommand, S3Client } from "@aws-sdk/client-s3";

export async function run(endpoint) {
  const credentials = { accessKeyId: "test", secretAccessKey: "test" };
  const s3 = new S3Client({ endpoint, credentials, region: "eu-central-1", forcePathStyle: true });
  const object = { Bucket: "invoices", Key: "2030/7.txt" };
  return [
    (await s3.send(new PutObjectCommand({ ...object, Body: "Grüße" }))).ETag,
    await (await s3.send(new GetObjectCommand(object))).Body.transformToString(),
    (await s3.send(new ListObjectsV2Command({ Bucket: "invoices" }))).Contents,
    await s3.send(new GetObjectCommand({ ...object, Key: "missing" })).catch((error) => error.name),
  ];
}
