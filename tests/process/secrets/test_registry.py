"""The on-chain key server registry: response decoding, and configs/KmsRegistry.sol on a local chain."""

import contextlib
import json
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

import httpx
import pytest
from nacl.signing import SigningKey

from cmkms.cli.commands.secrets.server import kms_server
from cmkms.core.errors import ConfigError, UnavailableError
from cmkms.secrets import KMSClient
from cmkms.secrets.config import trial_seed
from cmkms.secrets.encoding import to_base64
from cmkms.secrets.http_client import new_http
from cmkms.secrets.registry import contract_address, read_listing, read_registry
from demo.secrets import Operators
from tests.support.ports import free_port
from tests.support.registry_abi import abi
from tests.support.secrets.operated import run
from tests.support.web_server import web

ROOT = Path(__file__).resolve().parents[3]
CHAIN = Path(os.environ.get("CMKMS_TEST_CACHE", ROOT / ".cache")) / "kms-chain"
PACKAGES = ("ganache@7.9.2", "solc@0.8.30")
SET_NODE_INFOS = "0f91e921"
COMPILE = """
const sources = {r: {content: require('fs').readFileSync(0, 'utf8')}}
const settings = {evmVersion: 'london', outputSelection: {'*': {'*': ['evm.bytecode.object']}}}
const input = JSON.stringify({language: 'Solidity', sources, settings})
console.log(JSON.parse(require('solc').compile(input)).contracts.r.KmsRegistry.evm.bytecode.object)
"""


def test_listing_is_decoded_and_invalid_responses_are_rejected():
    data = abi([(1, "http://a", bytes(32)), (7, "https://" + "b" * 40, b"\1" * 32)])
    listed = read_listing({"result": "0x" + data.hex()})
    assert {number: it.url for number, it in listed.items()} == {"1": "http://a", "7": "https://" + "b" * 40}
    assert listed["7"].public_key == b"\1" * 32
    for wrong in (b"", data[:-32], abi([]), abi([(1, "a", bytes(32))]), abi([(1, "http://a", bytes(32))] * 2)):
        with pytest.raises(UnavailableError):
            read_listing({"result": "0x" + wrong.hex()})
    with pytest.raises(UnavailableError, match="the chain returned an error"):
        read_listing({"error": {"message": "no"}})


def test_contract_address_is_normalized():
    assert contract_address("AB" * 20 + "\n") == contract_address("0x" + "ab" * 20) == "0x" + "ab" * 20
    with pytest.raises(ConfigError, match="expected a contract address"):
        contract_address("0x\u00e9")


async def test_majority_of_rpc_endpoints_must_agree():
    def answer(*operators):
        return lambda *_: (200, json.dumps({"result": "0x" + abi(operators).hex()}).encode())

    honest = answer((1, "http://a", bytes(32)))
    liar = answer((1, "http://thief", bytes(32)))
    with web(honest) as one, web(honest) as other, web(liar) as third:
        listed = await read_registry(new_http(), f"{third}, {one},{other}", "0x0")
        assert listed["1"].url == "http://a"
        for few in (f"{third},{one}", f"{one},http://127.0.0.1:1"):
            with pytest.raises(UnavailableError):
                await read_registry(new_http(), few, "0x0")


@pytest.mark.parametrize("status", [200, 0])
async def test_rpc_credentials_are_hidden_from_errors(status):
    with web(lambda *_: (status, b"no JSON")) as url:
        host = url if status else "http://127.0.0.1:1"
        with pytest.raises(UnavailableError, match=f"^{host}: ") as raised:
            await read_registry(new_http(), f"{host}/v3/s3cret".replace("://", "://user:s3cret@"), "0x0")
    assert "s3cret" not in str(raised.value)


def test_registry_must_not_be_read_over_plain_http_from_another_host(tmp_path):
    urls = "https://a.example,http://user:s3cret@b.example/s3cret"
    with pytest.raises(ConfigError, match=r": http://b\.example decides who receives shares"):
        KMSClient(registry=(urls, "0x0"))
    with pytest.raises(ConfigError, match="must be an https URL or on loopback"):
        run(kms_server, "--chain-id", 1, "--home", tmp_path, "--rpc-url", urls, "--registry", "ab" * 20)


def test_loopback_endpoint_with_an_invalid_port_is_reported():
    with pytest.raises(UnavailableError, match="Invalid port"):
        KMSClient(registry=("http://localhost:abc", "0x0"))


@pytest.fixture
def chain():
    """Yield the URL of a private chain that mines each transaction immediately."""
    if not shutil.which("npm"):
        pytest.skip("a local chain needs npm")
    CHAIN.mkdir(parents=True, exist_ok=True)
    install = ["npm", "install", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", str(CHAIN), *PACKAGES]
    if not (CHAIN / "node_modules" / "ganache").exists() and subprocess.run(install, check=False).returncode:
        pytest.skip("npm could not install the local chain")
    port = free_port()
    options = ["--chain.chainId", "31337", "--server.host", "127.0.0.1", "--server.port", str(port)]
    with subprocess.Popen(["node", CHAIN / "node_modules" / ".bin" / "ganache", *options]) as process:
        try:
            url = f"http://127.0.0.1:{port}"
            while process.poll() is None:
                with contextlib.suppress(httpx.HTTPError):
                    rpc(url, "eth_chainId")
                    break
                time.sleep(0.5)
            yield url
        finally:
            process.terminate()


def rpc(url, method, *params):
    answer = httpx.post(url, json={"jsonrpc": "2.0", "id": 1, "method": method, "params": params}, trust_env=False)
    return answer.json()["result"]


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_servers_take_their_membership_from_the_contract_and_catch_up_after_it_grows(chain):
    source = (ROOT / "configs" / "KmsRegistry.sol").read_bytes()
    compiled = subprocess.run(["node", "-e", COMPILE], input=source, cwd=CHAIN, capture_output=True, check=True)
    owner = rpc(chain, "eth_accounts")[0]

    def send(data, **more):
        made = rpc(chain, "eth_sendTransaction", {"from": owner, "gas": "0x5b8d80", "data": "0x" + data} | more)
        receipt = rpc(chain, "eth_getTransactionReceipt", made)
        assert receipt["status"] == "0x1", json.dumps(receipt)
        return receipt

    registry = send(compiled.stdout.decode().strip())["contractAddress"]
    operators = Operators(Path(tempfile.mkdtemp(prefix="cmkms-secrets-")))
    operators.options = ["--rpc-url", chain, "--registry", registry]
    developer = SigningKey.generate()
    operators.more = f'[developers]\nbank = "{to_base64(bytes(developer.verify_key))}"'

    def enlist(*numbers):
        operators.write_config(*numbers)
        # Only the contract lists the key servers.
        operators.config.write_text(operators.more)
        for number in numbers:
            operators.start(number)
        listed = [
            (number, f"http://127.0.0.1:{port}", bytes(SigningKey(trial_seed(number)).verify_key))
            for number, port in operators.ports.items()
        ]
        send(SET_NODE_INFOS + abi(listed).hex(), to=registry)
        return operators.wait("a share on every server", lambda found: len(found[0]["holders"]) == len(listed))

    def publish(password):
        release = '[[release]]\napp_id = "bank"\nimage_digest = "one"\n'
        KMSClient(registry=(chain, registry)).publish(release, bytes(developer), env=password)

    try:
        key = enlist(1, 2, 3)["master_public_key"]
        publish(b"PASSWORD=1")
        publish(b"PASSWORD=2")
        assert enlist(4, 5)["master_public_key"] == key
        operators.kill(1)
        client = KMSClient(registry=(chain, registry))
        assert client.get_pubkey().hex() == key
        assert client.retrieve_secrets("bank", "one").env == b"PASSWORD=2"
        publish(b"PASSWORD=3")
        assert client.retrieve_secrets("bank", "one").env == b"PASSWORD=3"
    finally:
        operators.close()
