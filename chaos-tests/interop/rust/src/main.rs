//! A Lambda function as it would be deployed at AWS. It answers with its arguments, or with a stream.

use futures_util::stream;
use lambda_runtime::{Error, FunctionResponse, LambdaEvent, service_fn};
use serde_json::{Value, json};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    lambda_runtime::run(service_fn(|event: LambdaEvent<Value>| async move {
        let last = match event.payload["rawPath"].as_str() {
            Some("/stream") => Ok("two"),
            Some(_) => Err(Error::from("broken")),
            None => {
                let arguments: Vec<String> = std::env::args().skip(1).collect();
                return Ok::<_, Error>(FunctionResponse::BufferedResponse(json!({ "arguments": arguments })));
            }
        };
        Ok(FunctionResponse::StreamingResponse(stream::iter([Ok("one "), last]).into()))
    }))
    .await
}
