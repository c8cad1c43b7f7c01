// Reads events over a WebSocket with `ws`. Prints what happens, one JSON object a line.
const WebSocket = require(process.env.MODULES + "/ws");
const say = (what) => console.log(JSON.stringify(what));

const socket = new WebSocket(process.argv[2]);
socket.on("message", (data) => say({ message: data.toString() }));
socket.on("ping", () => say({ ping: true }));
socket.on("close", (code) => say({ closed: code }));
socket.on("unexpected-response", (request, response) => {
  say({ refused: response.statusCode });
  request.destroy();
});
socket.on("error", (error) => console.error(error));
