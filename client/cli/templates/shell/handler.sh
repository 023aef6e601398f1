# Runs for each request. The body is on stdin, and what this prints is the answer.
name=$(cat)
echo "Hello, ${name:-world}!"
