"""Serves sentence-transformers/all-MiniLM-L6-v2 as an OpenAI-compatible endpoint:
python model_server.py [port].
"""

import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Padding, Tokenizer, Truncation

# The ONNX export of the model, which needs no PyTorch.
REPOSITORY = "Xenova/all-MiniLM-L6-v2"
MAX_TOKENS = 256

settings = Tokenizer.from_file(hf_hub_download(REPOSITORY, "tokenizer.json"))
settings.truncation, settings.padding = Truncation(MAX_TOKENS), Padding()
tokenizer = settings.compile()
model = onnxruntime.InferenceSession(hf_hub_download(REPOSITORY, "onnx/model.onnx"))


def embed(texts: list[str]) -> list[list[float]]:
    """The mean over each text's tokens, scaled to length 1."""
    encoded = tokenizer.encode_batch(texts)
    tokens, mask = (
        np.array([text.ids for text in encoded]),
        np.array([text.attention_mask for text in encoded]),
    )
    states = model.run(
        None,
        {
            "input_ids": tokens,
            "attention_mask": mask,
            "token_type_ids": np.zeros_like(tokens),
        },
    )[0]
    sums = (states * mask[:, :, None]).sum(axis=1)
    vectors: list[list[float]] = (
        sums / np.linalg.norm(sums, axis=1, keepdims=True)
    ).tolist()
    return vectors


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        texts = json.loads(self.rfile.read(int(self.headers["content-length"])))[
            "input"
        ]
        vectors = embed([texts] if isinstance(texts, str) else texts)
        body = json.dumps(
            {
                "object": "list",
                "data": [
                    {"index": at, "embedding": vector}
                    for at, vector in enumerate(vectors)
                ],
            }
        ).encode()
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    server = ThreadingHTTPServer(
        ("127.0.0.1", int(sys.argv[1]) if sys.argv[1:] else 8080), Handler
    )
    print(f"http://127.0.0.1:{server.server_port}/v1", flush=True)
    server.serve_forever()
