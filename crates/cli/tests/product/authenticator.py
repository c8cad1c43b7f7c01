"""A passkey in software, written from the WebAuthn specification."""

import base64
import hashlib
import json
import os

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

#: The nodes' `approvals.public_url`. Nothing connects to it.
DOMAIN = "bowline.example"
ES256, ED25519, RS256 = -7, -8, -257


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Passkey:
    def __init__(self, algorithm):
        if algorithm == ES256:
            self.key, self.options = ec.generate_private_key(ec.SECP256R1()), [ec.ECDSA(hashes.SHA256())]
        elif algorithm == RS256:
            self.key, self.options = rsa.generate_private_key(65537, 2048), [padding.PKCS1v15(), hashes.SHA256()]
        else:
            self.key, self.options = ed25519.Ed25519PrivateKey.generate(), []
        der = self.key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        self.fingerprint = hashlib.sha256(der).hexdigest()
        self.public = {"credentialId": encode(os.urandom(16)), "algorithm": algorithm, "publicKey": encode(der)}

    def sign(self, challenge, origin=f"https://{DOMAIN}"):
        client = json.dumps({"type": "webauthn.get", "challenge": challenge, "origin": origin}).encode()
        data = hashlib.sha256(DOMAIN.encode()).digest() + b"\x05" + bytes(4)
        return {
            "credentialId": self.public["credentialId"],
            "authenticatorData": encode(data),
            "clientDataJson": encode(client),
            "signature": encode(self.key.sign(data + hashlib.sha256(client).digest(), *self.options)),
        }
