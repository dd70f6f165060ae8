// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.20;

/// A registry of key servers for `cmkms kms-server --rpc-url URL --registry ADDRESS`. Any contract with this
/// `getNodeInfos()` signature works; in this one, the owner maintains the list.
contract KmsRegistry {
    struct NodeInfo {
        uint256 id; // the server's --node-id, which must never be reused
        string url; // the server's URL
        bytes32 publicKey; // its Ed25519 identity key, as logged at startup
    }

    address public immutable owner = msg.sender;
    NodeInfo[] private nodes;

    /// List these operators, and nobody else.
    function setNodeInfos(NodeInfo[] calldata listed) external {
        require(msg.sender == owner, "only the owner lists operators");
        delete nodes;
        for (uint256 i = 0; i < listed.length; i++) nodes.push(listed[i]);
    }

    function getNodeInfos() external view returns (NodeInfo[] memory) {
        return nodes;
    }
}
