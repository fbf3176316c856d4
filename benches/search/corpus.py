"""English text and its embeddings.

The text is the glosses of WordNet 3.0, Copyright 2006 by Princeton University, under the WordNet license. The model is
sentence-transformers/all-MiniLM-L6-v2 (Apache 2.0), in Xenova's ONNX export. The repository contains neither.
"""

import os
import random
from collections.abc import Iterator
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

type Vectors = NDArray[np.float32]

TARGET = Path(__file__).resolve().parents[2] / os.environ.get("CARGO_TARGET_DIR", "target")
CACHE = TARGET / "search-bench"
WORDNET = Path(os.environ.get("WORDNET", "/usr/share/wordnet"))
MODEL = "Xenova/all-MiniLM-L6-v2"
DOCUMENTS = 100_000
QUERIES = 500
SENTENCE_WORDS = range(3, 17)
BATCH_SENTENCES = 64
PASSAGE_GLOSSES = 3


def glosses() -> list[str]:
    """About 117,000 distinct definitions with their examples, in a fixed random order."""
    cached = CACHE / "glosses.txt"
    if not cached.exists():
        files = sorted(WORDNET.glob("data.*"))
        if not files:
            raise RuntimeError(f"{WORDNET} has no WordNet: install Debian's wordnet-base, or set WORDNET")
        lines = [line for file in files for line in file.read_text(encoding="ascii").splitlines()]
        distinct = sorted({line.partition(" | ")[2].strip() for line in lines if " | " in line})
        random.Random(0).shuffle(distinct)
        store(cached, "\n".join(distinct).encode())
    return cached.read_text(encoding="ascii").splitlines()


def passages() -> Iterator[str]:
    """An endless, fixed sequence of texts of about 230 bytes."""
    population = glosses()
    generator = random.Random(0)
    while True:
        yield " ".join(generator.choices(population, k=PASSAGE_GLOSSES))


def embeddings() -> tuple[Vectors, Vectors]:
    """Unit vectors of documents and of queries. No sentence is in both."""
    count = DOCUMENTS + QUERIES
    cached = CACHE / f"minilm-{count}.f32"
    if not cached.exists():
        definitions = dict.fromkeys(gloss.partition(";")[0].lower() for gloss in glosses())
        sentences = [sentence for sentence in definitions if len(sentence.split()) in SENTENCE_WORDS]
        store(cached, embed(sentences[:count]).tobytes())
    vectors = np.fromfile(cached, dtype=np.float32).reshape(count, -1)
    return vectors[:DOCUMENTS], vectors[DOCUMENTS:]


def embed(sentences: list[str]) -> Vectors:
    # Only the run that fills the cache needs these packages.
    import onnxruntime
    from huggingface_hub import hf_hub_download
    from tokenizers import Tokenizer

    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json")).compile()
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)
    encodings = [tokenizer.encode(sentence) for sentence in sentences]
    tokens = [encoding.ids[: sum(encoding.attention_mask)] for encoding in encodings]
    means: dict[int, Vectors] = {}
    # The sentences of a batch have the same length, so they need no padding.
    for length in sorted({len(ids) for ids in tokens}):
        positions = [position for position, ids in enumerate(tokens) if len(ids) == length]
        for start in range(0, len(positions), BATCH_SENTENCES):
            batch = positions[start : start + BATCH_SENTENCES]
            ids = np.array([tokens[position] for position in batch], dtype=np.int64)
            inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
            means.update(zip(batch, model.run(None, inputs)[0].mean(axis=1), strict=True))
    vectors = np.stack([means[position] for position in range(len(sentences))])
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


def store(path: Path, contents: bytes) -> None:
    """An interrupted run must not leave a partial file under the final name."""
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_suffix(".partial")
    partial.write_bytes(contents)
    partial.replace(path)
